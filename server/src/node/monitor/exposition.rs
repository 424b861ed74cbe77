//! The text format of Prometheus, version 0.0.4.

use std::fmt::{Display, Write};
use std::ops::RangeInclusive;

use coronet_lsm::histogram::Histogram;

/// Buckets end at these powers of two, 16 µs to 17 s, which are also bounds of [`Histogram`].
const BUCKET_EXPONENTS: RangeInclusive<u32> = 4..=24;

type Labels<'a> = [(&'a str, &'a str)];

/// Samples belong to the family that was started last.
#[derive(Default)]
pub(super) struct Exposition {
    text: String,
    family: String,
}

pub(super) fn to_seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

// Writing to a `String` cannot fail.
impl Exposition {
    pub fn start_counter(&mut self, name: &str, help: &str) -> &mut Self {
        self.start_family(format!("coronet_{name}_total"), "counter", help)
    }

    pub fn start_gauge(&mut self, name: &str, help: &str) -> &mut Self {
        self.start_family(format!("coronet_{name}"), "gauge", help)
    }

    pub fn start_histogram(&mut self, name: &str, help: &str) -> &mut Self {
        self.start_family(format!("coronet_{name}"), "histogram", help)
    }

    fn start_family(&mut self, name: String, kind: &str, help: &str) -> &mut Self {
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        self.family = name;
        self
    }

    /// Writes the only sample of the current family.
    pub fn set_value(&mut self, value: impl Display) {
        self.add_sample(&[], value);
    }

    pub fn add_sample(&mut self, labels: &Labels<'_>, value: impl Display) {
        self.write_sample("", labels, value);
    }

    pub fn add_latency(&mut self, labels: &Labels<'_>, latency: &Histogram, sum_micros: u64) {
        for bound in BUCKET_EXPONENTS.map(|exponent| 1 << exponent) {
            let below = latency.buckets().take_while(|(last, _)| *last < bound);
            let count: u64 = below.map(|(_, count)| count).sum();
            let bound = to_seconds(bound).to_string();
            self.write_sample("_bucket", &[labels, &[("le", &bound)]].concat(), count);
        }
        self.write_sample("_bucket", &[labels, &[("le", "+Inf")]].concat(), latency.count());
        self.write_sample("_sum", labels, to_seconds(sum_micros));
        self.write_sample("_count", labels, latency.count());
    }

    fn write_sample(&mut self, suffix: &str, labels: &Labels<'_>, value: impl Display) {
        let _ = write!(self.text, "{}{suffix}", self.family);
        for (at, (name, value)) in labels.iter().enumerate() {
            let _ = write!(self.text, "{}{name}=\"", if at == 0 { '{' } else { ',' });
            for character in value.chars() {
                match character {
                    '\n' => self.text.push_str("\\n"),
                    '\\' | '"' => self.text.extend(['\\', character]),
                    _ => self.text.push(character),
                }
            }
            self.text.push('"');
        }
        let _ = writeln!(self.text, "{} {value}", if labels.is_empty() { "" } else { "}" });
    }

    pub fn into_text(self) -> String {
        self.text
    }
}
