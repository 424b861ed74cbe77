//! Draws measured against expected staleness, one point per setting.

use std::fmt::Write;

use super::staleness::{CLASS_BOUNDS_MICROS, Count, Setting, Staleness};

const PLOT_PIXELS: f64 = 520.0;
const MARGIN_PIXELS: f64 = 60.0;
/// One color per class of time between write and read, the shortest first.
const COLORS: [&str; CLASS_BOUNDS_MICROS.len()] =
    ["#b00020", "#e69f00", "#009e73", "#56b4e9", "#0072b2", "#555555"];

/// An SVG with the expected share of stale reads on the x axis and the measured share, with an
/// error bar of two standard errors, on the y axis. `None`: no setting has `min_reads` reads.
pub fn render_svg(staleness: &Staleness, min_reads: u64) -> Option<String> {
    let points: Vec<Point> = staleness
        .0
        .iter()
        .filter(|(_, count)| count.reads >= min_reads.max(1))
        .map(|(setting, count)| Point::new(setting, count))
        .collect();
    let max = points.iter().map(|point| point.expected.max(point.measured + point.error));
    let max = max.reduce(f64::max)?.max(0.01);
    let mut text = draw_axes(max);
    for point in &points {
        let x = to_x(point.expected / max);
        let y = to_y(point.measured / max);
        let high = to_y((point.measured + point.error) / max);
        let low = to_y(((point.measured - point.error) / max).max(0.0));
        let Setting { n, r, w, delay, late, class } = point.setting;
        let color = COLORS[class];
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            "<g stroke=\"{color}\" fill=\"{color}\"><title>N={n} R={r} W={w}, delay {delay} us, \
             {:.1}% late, read within {} us: {:.2}% of {} stale, {:.2}% expected</title>\
             <line x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{low:.1}\" y2=\"{high:.1}\"/>\
             <circle cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3\"/></g>",
            f64::from(late) / 1e4,
            CLASS_BOUNDS_MICROS[class],
            point.measured * 100.0,
            point.reads,
            point.expected * 100.0,
        );
    }
    text.push_str("</svg>\n");
    Some(text)
}

struct Point {
    setting: Setting,
    reads: u64,
    measured: f64,
    /// Twice the standard error of `measured`.
    error: f64,
    expected: f64,
}

impl Point {
    fn new(setting: &Setting, count: &Count) -> Point {
        let reads = count.reads as f64;
        let stale = count.stale as f64;
        // Adds one success and one failure, so that zero stale reads do not give a zero error.
        let guess = (stale + 1.0) / (reads + 2.0);
        Point {
            setting: *setting,
            reads: count.reads,
            measured: stale / reads,
            error: 2.0 * (guess * (1.0 - guess) / reads).sqrt(),
            expected: count.expected_share(),
        }
    }
}

fn to_x(share: f64) -> f64 {
    MARGIN_PIXELS + share * PLOT_PIXELS
}

fn to_y(share: f64) -> f64 {
    MARGIN_PIXELS + (1.0 - share) * PLOT_PIXELS
}

/// Axes, diagonal and legend, for shares up to `max`.
fn draw_axes(max: f64) -> String {
    let size = PLOT_PIXELS + 2.0 * MARGIN_PIXELS;
    let left = to_x(0.0);
    let right = to_x(1.0);
    let top = to_y(1.0);
    let bottom = to_y(0.0);
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{size}\" height=\"{size}\" \
         font-family=\"sans-serif\" font-size=\"12\"><rect width=\"100%\" height=\"100%\" \
         fill=\"#fff\"/><path d=\"M{left} {top}V{bottom}H{right}M{left} {bottom}L{right} {top}\" \
         stroke=\"#999\" fill=\"none\"/><text x=\"{left}\" y=\"24\">Stale reads where R + W is at \
         most N: measured (up) against the PBS expectation (across)</text>"
    );
    for tick in 0..=4 {
        let share = f64::from(tick) / 4.0;
        let x = to_x(share);
        let y = to_y(share);
        let label = share * max * 100.0;
        let _ = write!(
            text,
            "<text x=\"{x}\" y=\"{}\" text-anchor=\"middle\">{label:.1}%</text>\
             <text x=\"{}\" y=\"{y}\" text-anchor=\"end\">{label:.1}%</text>",
            bottom + 18.0,
            left - 6.0,
        );
    }
    for (class, (color, max)) in COLORS.iter().zip(CLASS_BOUNDS_MICROS).enumerate() {
        let y = top + 16.0 * (class as f64 + 1.0);
        let _ = write!(
            text,
            "<text x=\"{}\" y=\"{y}\" fill=\"{color}\">read within {max} us</text>",
            left + 12.0
        );
    }
    text
}
