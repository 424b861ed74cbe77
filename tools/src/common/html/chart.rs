//! Line and scatter charts as inline SVG.

use std::fmt::{self, Write};

use coronet_text::escape_html;

use super::axis::{Axis, Scale};
use super::format_number;

/// All lengths are SVG user units, measured from the top left corner.
const CHART_WIDTH: f64 = 560.0;
const CHART_HEIGHT: f64 = 330.0;
const PLOT_LEFT: f64 = 60.0;
const PLOT_RIGHT: f64 = CHART_WIDTH - 22.0;
const PLOT_TOP: f64 = 16.0;
const PLOT_BOTTOM: f64 = CHART_HEIGHT - 44.0;
/// Upper estimate of the width of one character of a label.
const CHAR_WIDTH: f64 = 6.4;
const LINE_HEIGHT: f64 = 13.0;
/// Number of colors in `style.css`.
const COLOR_COUNT: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Style {
    Line,
    Dashed,
    Scatter,
}

pub struct Series {
    name: String,
    style: Style,
    color: Option<usize>,
    points: Vec<(f64, f64)>,
    labels: Vec<String>,
}

impl Series {
    /// The line has a gap at each point that cannot be shown, such as NaN. A series with an empty
    /// name is not in the legend.
    pub fn line(name: &str, points: impl IntoIterator<Item = (f64, f64)>) -> Series {
        let points = points.into_iter().collect();
        Series { name: name.to_owned(), style: Style::Line, color: None, points, labels: vec![] }
    }

    pub fn dashed(name: &str, points: impl IntoIterator<Item = (f64, f64)>) -> Series {
        Series { style: Style::Dashed, ..Series::line(name, points) }
    }

    pub fn scatter(name: &str, points: impl IntoIterator<Item = (f64, f64)>) -> Series {
        Series { style: Style::Scatter, ..Series::line(name, points) }
    }

    /// One label per point, empty for none. A label without room is only the point's tooltip.
    pub fn with_labels(self, labels: impl IntoIterator<Item = String>) -> Series {
        Series { labels: labels.into_iter().collect(), ..self }
    }

    /// Series with the same number have the same color; the default is the position in the chart.
    pub fn with_color(self, color: usize) -> Series {
        Series { color: Some(color), ..self }
    }
}

pub struct Chart {
    title: String,
    x: Axis,
    y: Axis,
    series: Vec<Series>,
    marks: Vec<(f64, String)>,
}

impl Chart {
    pub fn new(title: &str, x: Axis, y: Axis) -> Chart {
        Chart { title: title.to_owned(), x, y, series: Vec::new(), marks: Vec::new() }
    }

    pub fn add(&mut self, series: Series) -> &mut Chart {
        self.series.push(series);
        self
    }

    /// Draws a vertical line, for an event or a limit.
    pub fn add_mark(&mut self, x: f64, label: &str) -> &mut Chart {
        if self.x.can_show(x) {
            self.marks.push((x, label.to_owned()));
        }
        self
    }

    pub(super) fn render(&self) -> String {
        let points = self.series.iter().flat_map(|series| &series.points);
        let points = points.filter(|point| self.can_show(**point));
        let marks = self.marks.iter().map(|mark| mark.0);
        let mut canvas = Canvas {
            chart: self,
            x: self.x.fit_scale(points.clone().map(|point| point.0).chain(marks)),
            y: self.y.fit_scale(points.map(|point| point.1)),
            labels: Vec::new(),
            out: String::new(),
        };
        // Writing to a String cannot fail.
        let _ = canvas.draw_figure();
        canvas.out
    }

    fn x_title(&self) -> &str {
        &self.x.title
    }

    fn y_title(&self) -> &str {
        &self.y.title
    }

    fn can_show(&self, point: (f64, f64)) -> bool {
        self.x.can_show(point.0) && self.y.can_show(point.1)
    }
}

struct LabelBox {
    left: f64,
    width: f64,
    baseline: f64,
}

impl LabelBox {
    fn has_overlap(&self, other: &LabelBox) -> bool {
        (self.baseline - other.baseline).abs() < LINE_HEIGHT
            && self.left < other.left + other.width
            && other.left < self.left + self.width
    }

    fn is_inside(&self) -> bool {
        self.left >= PLOT_LEFT
            && self.left + self.width <= CHART_WIDTH
            && self.baseline < PLOT_BOTTOM
    }
}

struct Canvas<'a> {
    chart: &'a Chart,
    x: Scale,
    y: Scale,
    labels: Vec<LabelBox>,
    out: String,
}

impl Canvas<'_> {
    fn draw_figure(&mut self) -> fmt::Result {
        let title = escape_html(&self.chart.title);
        write!(
            self.out,
            "<figure><figcaption>{title}</figcaption>\
             <svg viewBox=\"0 0 {CHART_WIDTH} {CHART_HEIGHT}\" role=\"img\" aria-label=\"{title}\">"
        )?;
        self.draw_axes()?;
        for (value, label) in &self.chart.marks {
            let x = self.to_pixel_x(*value);
            write!(self.out, r#"<path class="mark" d="M{x:.1} {PLOT_TOP}V{PLOT_BOTTOM}"/>"#)?;
            self.draw_label(x, PLOT_TOP, label)?;
        }
        let mut legend = String::new();
        for (index, series) in self.chart.series.iter().enumerate() {
            let style = match series.style {
                Style::Line => "line",
                Style::Dashed => "dashed",
                Style::Scatter => "scatter",
            };
            let class = format!("{style} c{}", series.color.unwrap_or(index) % COLOR_COUNT);
            write!(self.out, r#"<g class="{class}">"#)?;
            self.draw_series(series)?;
            self.out.push_str("</g>");
            if !series.name.is_empty() {
                write!(legend, r#"<li><i class="{class}"></i>{}</li>"#, escape_html(&series.name))?;
            }
        }
        write!(self.out, "</svg><ul>{legend}</ul></figure>")
    }

    fn to_pixel_x(&self, value: f64) -> f64 {
        PLOT_LEFT + self.x.locate_value(value) * (PLOT_RIGHT - PLOT_LEFT)
    }

    fn to_pixel_y(&self, value: f64) -> f64 {
        PLOT_BOTTOM - self.y.locate_value(value) * (PLOT_BOTTOM - PLOT_TOP)
    }

    fn draw_axes(&mut self) -> fmt::Result {
        for (value, label) in &self.x.ticks {
            let x = self.to_pixel_x(*value);
            write!(self.out, r#"<path class="grid" d="M{x:.1} {PLOT_TOP}V{PLOT_BOTTOM}"/>"#)?;
            write!(
                self.out,
                r#"<text x="{x:.1}" y="{PLOT_BOTTOM}" dy="17">{}</text>"#,
                escape_html(label)
            )?;
        }
        for (value, label) in &self.y.ticks {
            let y = self.to_pixel_y(*value);
            let label = escape_html(label);
            write!(self.out, r#"<path class="grid" d="M{PLOT_LEFT} {y:.1}H{PLOT_RIGHT}"/>"#)?;
            write!(
                self.out,
                r#"<text class="y" x="{PLOT_LEFT}" y="{y:.1}" dx="-6">{label}</text>"#
            )?;
        }
        let title = escape_html(self.chart.x_title());
        let x = (PLOT_LEFT + PLOT_RIGHT) / 2.0;
        write!(self.out, r#"<text x="{x}" y="{CHART_HEIGHT}" dy="-7">{title}</text>"#)?;
        let title = escape_html(self.chart.y_title());
        let y = (PLOT_TOP + PLOT_BOTTOM) / 2.0;
        write!(self.out, r#"<text transform="translate(12 {y}) rotate(-90)">{title}</text>"#)
    }

    fn draw_series(&mut self, series: &Series) -> fmt::Result {
        let mut path = String::new();
        let mut is_after_gap = true;
        for (index, &point) in series.points.iter().enumerate() {
            if !self.chart.can_show(point) {
                is_after_gap = true;
                continue;
            }
            let x = self.to_pixel_x(point.0);
            let y = self.to_pixel_y(point.1);
            if is_after_gap {
                write!(path, "M{x:.1} {y:.1}")?;
            }
            // A segment without length makes a single point visible.
            write!(path, "L{x:.1} {y:.1}")?;
            is_after_gap = false;
            let label = series.labels.get(index).map_or("", String::as_str);
            if series.style == Style::Scatter || !label.is_empty() {
                let at = format!("{}, {}", format_number(point.0), format_number(point.1));
                let tooltip = escape_html(&format!("{} {label} ({at})", series.name));
                write!(self.out, r#"<circle cx="{x:.1}" cy="{y:.1}" r="4">"#)?;
                write!(self.out, "<title>{tooltip}</title></circle>")?;
                self.draw_label(x, y, label)?;
            }
        }
        match series.style {
            Style::Scatter => Ok(()),
            Style::Line | Style::Dashed => write!(self.out, r#"<path d="{path}"/>"#),
        }
    }

    fn has_room_for(&self, label: &LabelBox) -> bool {
        label.is_inside() && !self.labels.iter().any(|old| old.has_overlap(label))
    }

    /// Uses the first corner of the point where the label covers no other.
    fn draw_label(&mut self, x: f64, y: f64, text: &str) -> fmt::Result {
        let width = text.chars().count() as f64 * CHAR_WIDTH;
        let corners = [(6.0, -5.0), (6.0, 13.0), (-6.0 - width, -5.0), (-6.0 - width, 13.0)];
        let free = corners
            .into_iter()
            .map(|(dx, dy)| LabelBox { left: x + dx, width, baseline: y + dy })
            .find(|label| self.has_room_for(label));
        let Some(label) = free.filter(|_| !text.is_empty()) else { return Ok(()) };
        let is_left = label.left < x;
        let side = if is_left { "left" } else { "right" };
        let x = if is_left { x - 6.0 } else { x + 6.0 };
        let y = label.baseline;
        self.labels.push(label);
        write!(
            self.out,
            r#"<text class="{side}" x="{x:.1}" y="{y:.1}">{}</text>"#,
            escape_html(text)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render_series(series: Series) -> String {
        Chart::new("", Axis::linear(""), Axis::log("")).add(series).render()
    }

    #[test]
    fn point_that_cannot_be_shown_leaves_a_gap() {
        let svg =
            render_series(Series::line("", [(0.0, 1.0), (0.3, 0.0), (0.6, f64::NAN), (1.0, 10.0)]));
        assert!(svg.contains("M60.0 286.0L60.0 286.0M538.0 16.0L"), "{svg}");
        assert!(!render_series(Series::line("", [])).contains("NaN"));
    }

    #[test]
    fn label_without_room_is_only_a_tooltip() {
        let series = Series::scatter("", [(1.0, 1.0); 6]).with_labels(vec!["x".to_owned(); 6]);
        let svg = render_series(series);
        assert_eq!(svg.matches(">x</text>").count(), 4);
        assert_eq!(svg.matches("<title>").count(), 6);
    }
}
