//! Chooses the timestamps of restored values that consumers of a feed may see.
//!
//! A consumer keeps the change with the highest time, so a restored value must be newer than what
//! it replaces, even if that is a deletion whose tombstone is collected.

use std::cell::Cell;
use std::collections::BTreeSet;

use coronet_net::client::{Client, ClientError};
use coronet_net::codec::GetReply;
use coronet_ring::Hlc;
use coronet_ring::causality::context::count_entries;
use tokio::sync::Mutex;

pub struct RestoreClock {
    client: Client,
    /// The keyspaces with a feed; `None` is all.
    watched: Option<BTreeSet<String>>,
    started_readings: Cell<u64>,
    latest: Mutex<Reading>,
}

#[derive(Clone, Copy, Default)]
struct Reading {
    number: u64,
    now: Hlc,
    /// Above every collected tombstone.
    after_stable_point: Hlc,
}

impl RestoreClock {
    /// Call it before the restore defines keyspaces, whose feeds have no consumers yet. In a
    /// cluster with partners, any keyspace may have a feed in another region.
    pub async fn open(client: &Client, has_partners: bool) -> Result<Self, ClientError> {
        let with_feed = client.keyspaces().await?.into_iter().filter(|keyspace| {
            keyspace.settings.iter().any(|(name, value)| name == "feed" && value != "off")
        });
        Ok(RestoreClock {
            client: client.clone(),
            watched: (!has_partners).then(|| with_feed.map(|keyspace| keyspace.name).collect()),
            started_readings: Cell::default(),
            latest: Mutex::default(),
        })
    }

    pub(super) fn is_watched(&self, keyspace: &str) -> bool {
        self.watched.as_ref().is_none_or(|names| names.contains(keyspace))
    }

    /// The lowest timestamp for a value that replaces `present`.
    pub(super) async fn fetch_floor(&self, present: &GetReply<'_>) -> Result<Hlc, ClientError> {
        let reading = self.fetch_reading().await?;
        if count_entries(present.context()) == 0 {
            // A client's write that the read has missed is newer, and still wins.
            return Ok(reading.after_stable_point.min(reading.now));
        }
        let after = present.iter().map(|sibling| Hlc(sibling.hlc.0.saturating_add(1)));
        Ok(after.fold(reading.now, Hlc::max))
    }

    /// Returns a reading that has started after this call. Waiting keys share one.
    async fn fetch_reading(&self) -> Result<Reading, ClientError> {
        let outdated = self.started_readings.get();
        let mut latest = self.latest.lock().await;
        if latest.number <= outdated {
            self.started_readings.update(|count| count + 1);
            let seconds = self.client.stats().await?.get("cluster.stable_point").unwrap_or(0);
            *latest = Reading {
                number: self.started_readings.get(),
                now: Hlc::from_micros(self.client.fetch_server_micros().await?),
                after_stable_point: Hlc::from_micros(
                    seconds.saturating_add(1).saturating_mul(1_000_000),
                ),
            };
        }
        Ok(*latest)
    }
}
