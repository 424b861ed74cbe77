//! Finds how a key differs from its record.

use std::time::Duration;

use coronet_net::client::{Client, ClientError, RequestOptions};
use coronet_net::codec::{GetReply, Request};
use coronet_ring::Expiry;

use super::clock::ClusterClock;
use super::record::{Lifetime, Record, Value};

/// An import that has waited stores a plain value for that much longer.
const MAX_EXPIRY_DIFFERENCE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub enum Difference {
    Missing,
    Value,
    Expiry,
    FurtherValue,
    Order,
}

impl Difference {
    pub fn describe(self) -> &'static str {
        match self {
            Difference::Missing => "is missing in the cluster",
            Difference::Value => "has another value or type in the cluster",
            Difference::Expiry => "has another expiry in the cluster",
            Difference::FurtherValue => "has a further value in the cluster",
            Difference::Order => "has another newest sibling in the cluster",
        }
    }

    /// What storing the record does; `None` if it only adds a key.
    pub fn describe_change(self) -> Option<&'static str> {
        match self {
            Difference::Missing => None,
            Difference::Value | Difference::FurtherValue => {
                Some("replaces another value of its key")
            }
            Difference::Expiry => Some("changes the lifetime of its key"),
            Difference::Order => Some("changes which sibling of its key is the newest"),
        }
    }
}

pub struct Comparison<'a> {
    pub client: &'a Client,
    pub clock: &'a ClusterClock,
    pub keyspace_ttl: Option<Duration>,
}

impl Comparison<'_> {
    pub async fn find_difference(
        &self,
        record: &Record,
        options: &RequestOptions,
    ) -> Result<Option<Difference>, ClientError> {
        // The result of `get` has no expiry.
        let reply = self.client.send_raw(&Request::Get { key: &record.key }, options).await?;
        let reply = GetReply::decode(&reply.body)?;
        let mut stored: Vec<_> = reply.iter().filter(|sibling| !sibling.tombstone).collect();
        // In the order of an export.
        stored.sort_by_key(|sibling| (!sibling.typed, sibling.hlc));
        let is_missing = stored.is_empty();
        let newest = stored.last().map(|sibling| (sibling.typed, sibling.value));
        let mut is_newest_last = true;
        for value in &record.values {
            let content = (value.content.is_typed(), &*value.content.encode());
            let place = stored.iter().position(|it| (it.typed, it.value) == content);
            match place.map(|place| stored.remove(place)) {
                Some(found) if self.has_same_expiry(value, found.expiry, found.hlc.micros()) => {
                    is_newest_last = newest == Some(content);
                }
                Some(_) => return Ok(Some(Difference::Expiry)),
                None if self.is_ending(value) => {}
                None if is_missing => return Ok(Some(Difference::Missing)),
                None => return Ok(Some(Difference::Value)),
            }
        }
        if !stored.is_empty() {
            return Ok(Some(Difference::FurtherValue));
        }
        Ok((!is_newest_last).then_some(Difference::Order))
    }

    /// Exports round an expiry to the second.
    fn is_ending(&self, value: &Value) -> bool {
        self.clock.find_ttl(value).is_some_and(|ttl| ttl < Duration::from_secs(1))
    }

    /// A time to live counts from now, or from the write: an import that is repeated has the same.
    fn has_same_expiry(&self, value: &Value, found: Expiry, written_micros: u64) -> bool {
        let is_near =
            |time: Duration| time.abs_diff(Duration::from_millis(found.0)) <= MAX_EXPIRY_DIFFERENCE;
        let ttl = match (value.lifetime, self.keyspace_ttl) {
            (Lifetime::Unlimited, _) | (Lifetime::OfKeyspace, None) => {
                return found == Expiry::NEVER;
            }
            (Lifetime::Until(time), _) => return is_near(time),
            (Lifetime::Remaining(ttl, _), _) | (Lifetime::OfKeyspace, Some(ttl)) => ttl,
        };
        let own = self.clock.find_expiry(value).map(|own| Duration::from_millis(own.0));
        own.is_some_and(is_near)
            || is_near(Duration::from_micros(written_micros).saturating_add(ttl))
    }
}
