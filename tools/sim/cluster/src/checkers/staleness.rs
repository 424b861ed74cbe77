//! Counts stale reads where R + W <= N promises nothing, and compares them with the expectation of
//! [`super::pbs`].

use std::collections::BTreeMap;

/// Upper bounds of the classes of time between write and read, microseconds.
pub const CLASS_BOUNDS_MICROS: [u64; 6] = [100, 300, 1_000, 3_000, 10_000, 100_000];
/// Factor on the delay of a late message.
pub const LATE_FACTOR: u64 = 20;
/// Accepted distance between measured and expected count, in standard errors.
const MAX_STANDARD_ERRORS: f64 = 5.0;
/// Accepted error of the model, as a share of the expected count: it ignores that messages of one
/// connection arrive in order and that reads repair replicas.
const MAX_MODEL_ERROR: f64 = 0.25;

/// Conditions of a read after a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Setting {
    pub n: u8,
    /// Replicas that responded to the read.
    pub r: u8,
    /// Replicas that had stored the write when it was acknowledged.
    pub w: u8,
    pub delay: u64,
    /// Late messages per million.
    pub late: u32,
    /// Time between write and read, as an index into [`CLASS_BOUNDS_MICROS`].
    pub class: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Count {
    pub reads: u64,
    pub stale: u64,
    /// Sum of the expected probabilities of staleness, in millionths.
    pub expected: u64,
}

impl Count {
    fn add(&mut self, other: &Count) {
        self.reads += other.reads;
        self.stale += other.stale;
        self.expected += other.expected;
    }

    /// Mean probability that a read is stale, from 0 to 1.
    pub fn expected_share(&self) -> f64 {
        self.expected as f64 / 1e6 / self.reads.max(1) as f64
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Staleness(pub BTreeMap<Setting, Count>);

impl Staleness {
    /// Index of the class of a time; `None` beyond the last class.
    pub fn classify_delay(micros: u64) -> Option<usize> {
        CLASS_BOUNDS_MICROS.iter().position(|max| micros <= *max)
    }

    /// Counts a read; `expected` is its probability of being stale, in millionths.
    pub fn add(&mut self, setting: Setting, is_stale: bool, expected: u64) {
        let stale = u64::from(is_stale);
        self.0.entry(setting).or_default().add(&Count { reads: 1, stale, expected });
    }

    pub fn sum(&self) -> Count {
        let mut sum = Count::default();
        self.0.values().for_each(|count| sum.add(count));
        sum
    }

    /// Describes the difference between measured and expected count if it exceeds what chance and
    /// the error of the model explain.
    pub fn find_divergence(&self) -> Option<String> {
        let Count { reads, stale, expected } = self.sum();
        let expected = expected as f64 / 1e6;
        let room = MAX_STANDARD_ERRORS * (expected + 1.0).sqrt() + MAX_MODEL_ERROR * expected;
        let is_divergent = (stale as f64 - expected).abs() > room;
        is_divergent.then(|| {
            format!("{stale} of {reads} reads were stale, {expected:.1} (+-{room:.1}) expected")
        })
    }

    pub fn merge(&mut self, other: &Staleness) {
        for (setting, count) in &other.0 {
            self.0.entry(*setting).or_default().add(count);
        }
    }

    /// A table of measured and expected shares, without settings that have fewer than `min_reads`
    /// reads.
    pub fn format_table(&self, min_reads: u64) -> Vec<String> {
        let mut lines = Vec::new();
        for (setting, count) in self.0.iter().filter(|(_, count)| count.reads >= min_reads) {
            let measured = count.stale as f64 * 100.0 / count.reads as f64;
            let expected = count.expected_share() * 100.0;
            let Setting { n, r, w, delay, late, class } = *setting;
            let late = f64::from(late) / 1e4;
            let after = CLASS_BOUNDS_MICROS[class];
            let reads = count.reads;
            lines.push(format!(
                "{n:>2} {r:>2} {w:>2} {delay:>9} {late:>6.1}% {after:>9} {reads:>8} \
                 {measured:>8.2}% {expected:>8.2}%"
            ));
        }
        if !lines.is_empty() {
            let head =
                " N  R  W  delay/us    late  after/us    reads     stale  expected".to_owned();
            lines.insert(0, head);
        }
        lines
    }
}
