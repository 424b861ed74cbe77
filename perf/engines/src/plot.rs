//! Bar charts with a logarithmic scale, as SVG.

use std::fmt::Write;

/// A group of adjacent bars.
pub struct Group {
    pub label: String,
    /// Names and values; all values are positive.
    pub bars: Vec<(String, f64)>,
}

pub struct Chart {
    pub title: String,
    pub groups: Vec<Group>,
}

/// Dimensions in pixels.
const WIDTH: f64 = 900.0;
const LEFT_MARGIN: f64 = 220.0;
const RIGHT_MARGIN: f64 = 90.0;
const TOP_MARGIN: f64 = 70.0;
const BAR_HEIGHT: f64 = 13.0;
const GROUP_GAP: f64 = 10.0;
/// Distinguishable with color blindness (Okabe and Ito).
const COLORS: [&str; 5] = ["#0072b2", "#e69f00", "#009e73", "#cc79a7", "#7f7f7f"];

impl Chart {
    pub fn render_svg(&self) -> String {
        let names = self.list_names();
        let bars: usize = self.groups.iter().map(|group| group.bars.len()).sum();
        let height =
            TOP_MARGIN + bars as f64 * BAR_HEIGHT + self.groups.len() as f64 * GROUP_GAP + 20.0;
        let mut svg = format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" \
             font-family=\"sans-serif\" font-size=\"11\">\n\
             <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n\
             <text x=\"10\" y=\"20\" font-size=\"15\">{}</text>\n",
            escape_xml(&self.title)
        );
        for (at, name) in names.iter().enumerate() {
            let x = LEFT_MARGIN + at as f64 * 130.0;
            // Writing to a `String` cannot fail.
            let _ = writeln!(
                svg,
                "<rect x=\"{x}\" y=\"30\" width=\"10\" height=\"10\" fill=\"{}\"/>\
                 <text x=\"{}\" y=\"39\">{}</text>",
                pick_color(at),
                x + 14.0,
                escape_xml(name)
            );
        }
        let scale = self.compute_scale();
        self.draw_grid(&mut svg, scale, height);
        let mut y = TOP_MARGIN;
        for group in &self.groups {
            let middle = y + group.bars.len() as f64 * BAR_HEIGHT / 2.0 + 4.0;
            let _ = writeln!(
                svg,
                "<text x=\"{}\" y=\"{middle}\" text-anchor=\"end\">{}</text>",
                LEFT_MARGIN - 8.0,
                escape_xml(&group.label)
            );
            for (name, value) in &group.bars {
                let at = names.iter().position(|known| known == name).unwrap_or(0);
                let end = to_x(scale, *value);
                let _ = writeln!(
                    svg,
                    "<rect x=\"{LEFT_MARGIN}\" y=\"{y}\" width=\"{:.1}\" height=\"{}\" \
                     fill=\"{}\"/>\
                     <text x=\"{:.1}\" y=\"{}\">{}</text>",
                    (end - LEFT_MARGIN).max(1.0),
                    BAR_HEIGHT - 2.0,
                    pick_color(at),
                    end + 4.0,
                    y + BAR_HEIGHT - 3.5,
                    format_value(*value)
                );
                y += BAR_HEIGHT;
            }
            y += GROUP_GAP;
        }
        svg.push_str("</svg>\n");
        svg
    }

    fn draw_grid(&self, svg: &mut String, scale: (f64, f64), height: f64) {
        let (low, high) = scale;
        for power in low as i32..=high as i32 {
            let value = 10_f64.powi(power);
            let bottom = height - 10.0;
            let x = to_x(scale, value);
            let _ = writeln!(
                svg,
                "<line x1=\"{x:.1}\" y1=\"{}\" x2=\"{x:.1}\" y2=\"{bottom}\" stroke=\"#ddd\"/>\
                 <text x=\"{x:.1}\" y=\"{}\" text-anchor=\"middle\" fill=\"#666\">{}</text>",
                TOP_MARGIN - 6.0,
                TOP_MARGIN - 10.0,
                format_value(value)
            );
        }
    }

    fn list_names(&self) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        for (name, _) in self.groups.iter().flat_map(|group| &group.bars) {
            if !names.contains(name) {
                names.push(name.clone());
            }
        }
        names
    }

    /// Returns the exponents of the powers of ten that enclose all values.
    fn compute_scale(&self) -> (f64, f64) {
        let values =
            self.groups.iter().flat_map(|group| &group.bars).map(|(_, value)| value.log10());
        let (low, high) = values.fold((f64::MAX, f64::MIN), |(low, high), value| {
            (low.min(value.floor()), high.max(value.ceil()))
        });
        if low > high { (0.0, 1.0) } else { (low, high.max(low + 1.0)) }
    }
}

fn to_x((low, high): (f64, f64), value: f64) -> f64 {
    LEFT_MARGIN + (value.log10() - low) / (high - low) * (WIDTH - LEFT_MARGIN - RIGHT_MARGIN)
}

fn pick_color(at: usize) -> &'static str {
    COLORS[at % COLORS.len()]
}

/// Formats a value with three digits and a unit.
fn format_value(value: f64) -> String {
    let (value, unit) = match value {
        value if value >= 1e6 => (value / 1e6, " M"),
        value if value >= 1e3 => (value / 1e3, " k"),
        value => (value, ""),
    };
    let digits = if value >= 100.0 {
        0
    } else if value >= 10.0 {
        1
    } else {
        2
    };
    format!("{value:.digits$}{unit}")
}

fn escape_xml(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chart_contains_all_bars() {
        let group = |label: &str, bars: &[(&str, f64)]| Group {
            label: label.to_owned(),
            bars: bars.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect(),
        };
        let groups = vec![group("a<b", &[("x", 0.5), ("y", 20_000.0)]), group("c", &[("y", 3.0)])];
        let bars = Chart { title: "t".to_owned(), groups };
        let svg = bars.render_svg();
        assert!(svg.contains("a&lt;b") && svg.contains("20.0 k") && svg.contains(">0.50<"));
        assert_eq!(bars.compute_scale(), (-1.0, 5.0));
        assert_eq!(to_x(bars.compute_scale(), 1e5), WIDTH - RIGHT_MARGIN);
        assert_eq!(svg.matches("<rect").count(), 1 + 2 + 3, "frame, names, bars");
    }
}
