//! The time window in which operations are recorded.

use std::time::{Duration, Instant};

use crate::spec::Job;

/// Starts with a warm-up, which is not recorded.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    counted: Instant,
    end: Instant,
}

impl Window {
    /// Starts now. Fills have no warm-up.
    pub fn start(job: &Job) -> Self {
        let now = Instant::now();
        let warm_up = if job.workload.is_fill() { 0.0 } else { job.sizes.warm_up };
        let counted = now + Duration::from_secs_f64(warm_up);
        Window { counted, end: counted + job.seconds() }
    }

    pub fn remaining_warm_up(&self) -> Duration {
        self.counted.saturating_duration_since(Instant::now())
    }

    /// Whether an operation that starts at `at` is recorded.
    pub fn is_recorded(&self, at: Instant) -> bool {
        at >= self.counted
    }

    /// Clients stop once this holds; operations in flight still complete.
    pub fn is_over(&self, at: Instant) -> bool {
        at >= self.end
    }
}
