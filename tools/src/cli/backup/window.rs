//! Lowers the number of concurrent transfers while they time out, as they do on a slow link.

use std::cell::Cell;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

const MAX_TRANSFERS: u32 = 256;
const FAST_LINK_TIMEOUT: Duration = Duration::from_secs(10);
/// Below the minute after which a node refuses a write as too old.
const SLOW_LINK_TIMEOUT: Duration = Duration::from_secs(50);
/// A slower failure narrows the window; a faster success widens it.
const SLOW_TRANSFER: Duration = Duration::from_secs(2);

pub struct TransferWindow {
    permits: Semaphore,
    /// Permits that one transfer takes: 1 to all.
    cost: Cell<u32>,
}

impl TransferWindow {
    pub fn new() -> Self {
        TransferWindow { permits: Semaphore::new(MAX_TRANSFERS as usize), cost: Cell::new(1) }
    }

    /// `transfer` receives its timeout.
    pub async fn run<T, E>(
        &self,
        transfer: impl AsyncFnOnce(Duration) -> Result<T, E>,
    ) -> Result<T, E> {
        let cost = self.cost.get();
        let _permits = self.permits.acquire_many(cost).await;
        let started_at = Instant::now();
        let result = transfer(if cost == 1 { FAST_LINK_TIMEOUT } else { SLOW_LINK_TIMEOUT }).await;
        self.record_transfer(cost, result.is_ok(), started_at.elapsed());
        result
    }

    fn record_transfer(&self, cost: u32, is_ok: bool, elapsed: Duration) {
        match (is_ok, elapsed >= SLOW_TRANSFER) {
            (false, true) => self.cost.update(|now| now.max(cost * 16).min(MAX_TRANSFERS)),
            (true, false) => self.cost.update(|now| (now - 1).max(1)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_narrow_the_window_once_per_round_and_fast_replies_widen_it() {
        let window = TransferWindow::new();
        for (cost, is_ok, seconds, expected) in
            [(1, false, 0, 1), (1, false, 10, 16), (16, true, 9, 16), (16, true, 0, 1)]
        {
            (0..20).for_each(|_| window.record_transfer(cost, is_ok, Duration::from_secs(seconds)));
            assert_eq!(window.cost.get(), expected);
        }
    }
}
