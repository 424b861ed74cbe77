//! How a request divides its timeout between waiting for others and its attempts.

use std::time::Duration;

use crate::codec::Request;

/// A node lets writes from this size on wait for others, so their attempts get more time.
const MIN_LARGE_BYTES: usize = 32 << 10;
/// Such a write gets a further attempt timeout for so many bytes, or a part of them.
const BYTES_PER_ATTEMPT_TIMEOUT: usize = 512 << 10;

#[derive(Clone)]
pub(super) struct Patience {
    /// A request that has only waited gives up after this: with less time it would likely time out.
    pub max_wait: Duration,
    /// The least time of an attempt, from when it is sent. Zero except for a large write.
    pub min_attempt_time: Duration,
    /// That of a small request.
    usual_wait: Duration,
}

impl Patience {
    pub fn new(
        request: &Request<'_>,
        ttl: Option<Duration>,
        attempt_timeout: Duration,
        timeout: Duration,
    ) -> Self {
        // A retry late in the life of its value would be "too old".
        let limit = ttl.map_or(timeout, |ttl| ttl.min(timeout)) / 2;
        let min_attempt_time = allow_for_size(request, attempt_timeout).min(limit);
        let usual_wait = timeout - attempt_timeout.min(timeout / 4);
        let max_wait = usual_wait.min(timeout - min_attempt_time);
        Patience { max_wait, min_attempt_time, usual_wait }
    }

    /// The node may have taken half of the time, and the request must still get its turn at another.
    pub fn record_node_failure(&mut self) {
        self.max_wait = self.usual_wait;
    }
}

fn allow_for_size(request: &Request<'_>, attempt_timeout: Duration) -> Duration {
    let (Request::Put(write) | Request::Mutate(write) | Request::Restore(write)) = request else {
        return Duration::ZERO;
    };
    let bytes = write.key.len() + write.context.len() + write.value.len();
    if bytes < MIN_LARGE_BYTES {
        return Duration::ZERO;
    }
    let steps = bytes.div_ceil(BYTES_PER_ATTEMPT_TIMEOUT) as u32; // below 4 GiB
    attempt_timeout.saturating_mul(1 + steps)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::PutBody;

    const SECOND: Duration = Duration::from_secs(1);

    fn build_patience(bytes: usize, ttl_seconds: Option<u64>) -> Patience {
        let request = Request::Put(PutBody { key: b"k", context: &[], value: &vec![7; bytes] });
        Patience::new(&request, ttl_seconds.map(Duration::from_secs), 2 * SECOND, 10 * SECOND)
    }

    #[test]
    fn large_write_waits_less_and_has_longer_attempts_within_its_lifetime() {
        for (bytes, ttl, expected) in [
            (30_000, None, [8, 0]),
            (32 << 10, None, [6, 4]),
            (512 << 10, None, [5, 5]),
            (512 << 10, Some(60), [5, 5]),
            (512 << 10, Some(6), [7, 3]),
            (512 << 10, Some(2), [8, 1]),
        ] {
            let Patience { max_wait, min_attempt_time, .. } = build_patience(bytes, ttl);
            assert_eq!([max_wait, min_attempt_time], expected.map(Duration::from_secs));
        }
    }

    #[test]
    fn large_write_waits_as_long_as_others_once_a_node_has_failed() {
        let mut patience = build_patience(1 << 20, None);
        patience.record_node_failure();
        assert_eq!([patience.max_wait, patience.min_attempt_time], [8 * SECOND, 5 * SECOND]);
    }
}
