//! Load and latency of the last minutes: the member `history` of a status.

use serde::Serialize;

/// The requests of 5 s.
#[derive(Debug, Clone, Serialize)]
pub struct HistoryPoint {
    /// Time since the start of the 5 s.
    pub age_seconds: u64,
    pub reads_per_second: f64,
    pub writes_per_second: f64,
    pub get_p99_micros: u64,
    pub put_p99_micros: u64,
}
