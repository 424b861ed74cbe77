//! The cluster's time, by which records expire.

use std::time::{Duration, Instant};

use coronet_net::client::{Client, ClientError, RequestOptions};
use coronet_ring::Expiry;

use super::record::{Lifetime, Value};

pub struct ClusterClock {
    /// Since the Unix epoch.
    start: Duration,
    read_at: Instant,
}

impl ClusterClock {
    pub async fn fetch(client: &Client) -> Result<Self, ClientError> {
        let start = Duration::from_micros(client.fetch_server_micros().await?);
        Ok(ClusterClock { start, read_at: Instant::now() })
    }

    pub fn start(&self) -> Duration {
        self.start
    }

    fn now(&self) -> Duration {
        self.start + self.read_at.elapsed()
    }

    /// `None` leaves it to the keyspace.
    pub fn find_ttl(&self, value: &Value) -> Option<Duration> {
        match value.lifetime {
            Lifetime::OfKeyspace => None,
            Lifetime::Unlimited => Some(Duration::MAX),
            Lifetime::Until(end) => Some(end.saturating_sub(self.now())),
            Lifetime::Remaining(ttl, at) => Some(ttl.saturating_sub(at.elapsed())),
        }
    }

    pub fn has_expired(&self, value: &Value) -> bool {
        self.find_ttl(value) == Some(Duration::ZERO)
    }

    pub fn find_expiry(&self, value: &Value) -> Option<Expiry> {
        let end = self.find_ttl(value)?.saturating_add(self.now());
        Some(u64::try_from(end.as_millis()).map_or(Expiry::NEVER, Expiry))
    }

    pub fn add_ttl(&self, options: RequestOptions, value: &Value) -> RequestOptions {
        match self.find_ttl(value) {
            Some(ttl) => options.ttl(ttl),
            None => options,
        }
    }
}
