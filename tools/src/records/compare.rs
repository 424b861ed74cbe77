//! Finds how a key differs from its record.

use std::time::Duration;

use coronet_net::client::{Client, ClientError, RequestOptions};
use coronet_net::codec::{GetReply, Request};
use coronet_ring::Expiry;

use super::clock::ClusterClock;
use super::record::{Record, Value};

/// An import that has waited stores a plain value for that much longer.
const MAX_EXPIRY_DIFFERENCE: Duration = Duration::from_secs(30);

pub struct Comparison<'a> {
    pub client: &'a Client,
    pub clock: &'a ClusterClock,
    /// Whether the keyspace has a time to live.
    pub has_ttl: bool,
}

impl Comparison<'_> {
    pub async fn find_difference(
        &self,
        record: &Record,
        options: &RequestOptions,
    ) -> Result<Option<&'static str>, ClientError> {
        // The result of `get` has no expiry.
        let reply = self.client.send_raw(&Request::Get { key: &record.key }, options).await?;
        let reply = GetReply::decode(&reply.body)?;
        let mut stored: Vec<_> = reply.iter().filter(|sibling| !sibling.tombstone).collect();
        stored.sort_by_key(|sibling| sibling.hlc);
        let is_missing = stored.is_empty();
        for value in &record.values {
            let content = (value.content.is_typed(), &*value.content.encode());
            let place = stored.iter().position(|it| (it.typed, it.value) == content);
            match place.map(|place| stored.remove(place)) {
                Some(found) if self.has_same_expiry(value, found.expiry) => {}
                Some(_) => return Ok(Some("has another expiry in the cluster")),
                None if self.is_ending(value) => {}
                None if is_missing => return Ok(Some("is missing in the cluster")),
                None => return Ok(Some("has another value or type in the cluster")),
            }
        }
        Ok((!stored.is_empty()).then_some("has a further value in the cluster"))
    }

    /// Whether the key has a value that the record lacks, whatever their expiries are.
    pub async fn has_other_value(
        &self,
        record: &Record,
        options: &RequestOptions,
    ) -> Result<bool, ClientError> {
        let reply = self.client.send_raw(&Request::Get { key: &record.key }, options).await?;
        let contents = || record.values.iter().map(|value| &value.content);
        Ok(GetReply::decode(&reply.body)?.iter().filter(|stored| !stored.tombstone).any(|stored| {
            !contents().any(|own| (own.is_typed(), &*own.encode()) == (stored.typed, stored.value))
        }))
    }

    /// Exports round an expiry to the second.
    fn is_ending(&self, value: &Value) -> bool {
        self.clock.find_ttl(value).is_some_and(|ttl| ttl < Duration::from_secs(1))
    }

    fn has_same_expiry(&self, value: &Value, found: Expiry) -> bool {
        match self.clock.find_expiry(value) {
            None => self.has_ttl || found == Expiry::NEVER,
            Some(own) => Duration::from_millis(own.0.abs_diff(found.0)) <= MAX_EXPIRY_DIFFERENCE,
        }
    }
}
