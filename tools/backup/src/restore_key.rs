//! Restores one key: reads it in the target, decides, and writes with the context of that read.

use std::borrow::Cow;

use coronet_net::client::ClientError;
use coronet_net::codec::{GetReply, PutBody, Request};
use coronet_net::{ErrorCode, Limits, ReplyFlags};
use coronet_probe::{Bug, seeded};
use coronet_ring::causality::context::count_entries;
use coronet_ring::causality::restore::{advance_parts, bind_to_run, encode_parts};
use coronet_ring::data_types::read_value;
use coronet_ring::{Expiry, Hlc, ObjectError, ObjectRef, select_visible};

use super::catalog::KeyspaceSettings;
use super::restore_clock::RestoreClock;
use super::transport::retry_request;
use super::{Destination, Transport};

/// Allows for the header of a request and a context of 50 entries.
const REQUEST_OVERHEAD_BYTES: usize = 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyOutcome {
    Restored,
    Equal,
    Kept,
    TooLarge,
}

/// A sibling as a GET returns it.
struct VisibleSibling<'a> {
    hlc: Hlc,
    expiry: Expiry,
    value: Cow<'a, [u8]>,
}

pub struct RestoredValue<'a> {
    siblings: Vec<VisibleSibling<'a>>,
    /// The values of the RESTORE requests.
    parts: Vec<Vec<u8>>,
    /// The parts have an expiry that the saved value lacks.
    is_dated: bool,
}

/// Encodes the object with this expiry for the siblings that have none.
fn add_expiry(object: &ObjectRef<'_>, expiry: Expiry) -> Result<Vec<u8>, ObjectError> {
    let (mut object, mut bytes) = (object.to_owned(), Vec::new());
    object
        .siblings
        .iter_mut()
        .filter(|it| it.expiry == Expiry::NEVER)
        .for_each(|it| it.expiry = expiry);
    object.encode(&mut bytes).map(|()| bytes)
}

impl<'a> RestoredValue<'a> {
    /// `None` if a reader sees no value at `now`, in milliseconds since the Unix epoch.
    pub fn prepare(
        object: &'a [u8],
        settings: &KeyspaceSettings,
        now: u64,
        max_value_bytes: usize,
        run_id: u64,
    ) -> Result<Option<Self>, ObjectError> {
        let object = ObjectRef::decode(object)?;
        let conflicts = settings.conflicts();
        let mut siblings = Vec::new();
        for sibling in select_visible(&object, conflicts, now) {
            let value = match sibling.typed {
                true => read_value(&object, now)?.map(|value| Cow::Owned(value.encode())),
                false => Some(Cow::Borrowed(sibling.value)),
            };
            let to_visible =
                |value| VisibleSibling { hlc: sibling.hlc, expiry: sibling.expiry, value };
            siblings.extend(value.map(to_visible));
        }
        if siblings.is_empty() {
            return Ok(None);
        }
        let is_lasting = object.expiry() == Expiry::NEVER;
        let lifetime =
            is_lasting.then(|| settings.find_fifo_lifetime(object.latest_hlc())).flatten();
        let dated = lifetime
            .map(|it| add_expiry(&object, Expiry::after(Hlc::from_micros(now * 1000), Some(it))));
        let dated = dated.transpose()?;
        let written = dated.as_deref().map_or(Ok(object), ObjectRef::decode)?;
        let parts = encode_parts(&written, conflicts, max_value_bytes)?;
        let parts = parts.iter().map(|part| bind_to_run(part, run_id));
        let parts = parts.collect::<Result<_, _>>()?;
        Ok(Some(Self { siblings, parts, is_dated: dated.is_some() }))
    }

    pub fn is_too_large(&self, key: &[u8], limits: &Limits) -> bool {
        let largest = self.parts.iter().map(Vec::len).max().unwrap_or(0);
        key.len() > limits.max_key as usize
            || REQUEST_OVERHEAD_BYTES + key.len() + largest > limits.max_frame as usize
    }

    /// `can_be_later`: an earlier restore may have advanced the timestamps.
    fn has_all_of(&self, reply: &GetReply<'_>, can_be_later: bool) -> bool {
        let mut unmatched: Vec<_> = self.siblings.iter().collect();
        reply.iter().all(|found| {
            let index = unmatched.iter().position(|saved| {
                (can_be_later || saved.hlc == found.hlc)
                    && (self.is_dated || saved.expiry == found.expiry)
                    && saved.value == found.value
            });
            index.map(|index| unmatched.swap_remove(index)).is_some()
        })
    }
}

pub struct KeyRestore<'a> {
    pub keyspace: &'a str,
    pub key: &'a [u8],
    pub value: RestoredValue<'a>,
    pub overwrite: bool,
    /// `None` retains the saved timestamps.
    pub clock: Option<&'a RestoreClock>,
}

impl KeyRestore<'_> {
    /// Can be repeated after any error.
    pub async fn run(&self, transport: &impl Transport) -> Result<KeyOutcome, ClientError> {
        let keyspace = Destination::Keyspace(self.keyspace);
        let reply = transport.send_request(keyspace, &Request::Get { key: self.key }).await?;
        let present = GetReply::decode(&reply.body)?;
        match self.choose_outcome(&present) {
            // An earlier attempt has reached only some replicas, so the key is not safe yet.
            KeyOutcome::Equal if reply.flags.contains(ReplyFlags::REPAIRED) => {
                let text = "the replicas still differ".to_owned();
                return Err(ClientError::Server {
                    code: ErrorCode::Busy,
                    text,
                    possibly_applied: false,
                });
            }
            KeyOutcome::Restored => {}
            outcome => return Ok(outcome),
        }
        for value in self.stamp_parts(&present).await?.iter() {
            let body = PutBody { key: self.key, context: present.context(), value };
            let request = Request::Restore(body);
            // The same request gets the same dots. After a new read, each attempt would add an
            // actor to the key's context.
            let send = async || transport.send_request(keyspace, &request).await;
            match retry_request(transport, send).await {
                Err(error) if error.code() == Some(ErrorCode::Changed) => {
                    return Ok(KeyOutcome::Kept);
                }
                written => written?,
            };
        }
        Ok(KeyOutcome::Restored)
    }

    async fn stamp_parts(&self, present: &GetReply<'_>) -> Result<Cow<'_, [Vec<u8>]>, ClientError> {
        let Some(clock) = self.clock else { return Ok(Cow::Borrowed(&self.value.parts)) };
        let parts = advance_parts(&self.value.parts, clock.fetch_floor(present).await?);
        parts.map(Cow::Owned).map_err(|error| ClientError::Protocol(error.to_string()))
    }

    fn choose_outcome(&self, present: &GetReply<'_>) -> KeyOutcome {
        let count = present.iter().count();
        let is_subset = count > 0 && self.value.has_all_of(present, self.clock.is_some());
        // An interrupted restore looks like the deletion of one sibling. Restoring that sibling
        // does less harm than losing a saved one.
        let lacks_parts = is_subset && self.value.parts.len() > 1;
        // A deletion counts like a lost key, which it resembles once its tombstone is collected.
        let is_absent = count == 0
            && !(seeded(Bug::RestoreSkipsDeletedKey) && count_entries(present.context()) > 0);
        if is_subset && count == self.value.siblings.len() {
            KeyOutcome::Equal
        } else if is_absent || lacks_parts || self.overwrite {
            KeyOutcome::Restored
        } else {
            KeyOutcome::Kept
        }
    }
}

#[cfg(test)]
mod tests {
    use coronet_net::codec::{GetReplyWriter, ReplySibling};
    use coronet_ring::causality::update::{Change, apply};
    use coronet_ring::{Actor, Dot};

    use super::*;

    /// The target has the first of two saved siblings, and a context of many actors.
    fn choose_outcome_with_one_sibling(parts: usize) -> KeyOutcome {
        let expiry = Expiry::NEVER;
        let saved = [1, 2].map(|hlc| VisibleSibling { hlc: Hlc(hlc), expiry, value: b"v".into() });
        let value = RestoredValue {
            siblings: saved.into(),
            parts: vec![Vec::new(); parts],
            is_dated: false,
        };
        let mut body = Vec::new();
        let mut reply = GetReplyWriter::new(&mut body);
        reply.push(ReplySibling {
            hlc: Hlc(1),
            tombstone: false,
            typed: false,
            expiry,
            value: b"v",
        });
        reply.finish(|context| context.extend([0; 200]));
        let restore =
            KeyRestore { keyspace: "default", key: b"k", value, overwrite: false, clock: None };
        restore.choose_outcome(&GetReply::decode(&body).unwrap())
    }

    #[test]
    fn value_of_an_inherited_fifo_policy_gets_its_lifetime_from_the_restore() {
        let mut object = Vec::new();
        let change = Change { value: Some(b"v"), ..Change::default() };
        apply(None, &change, Dot::new(Actor(1), 0), Hlc::from_micros(5000), &mut object).unwrap();
        for (since, expiry) in
            [(None, Expiry(9000)), (Some("6"), Expiry(9000)), (Some("0"), Expiry::NEVER)]
        {
            let pairs = [("compaction", Some("fifo(ttl=1s)")), ("fifo_since", since)];
            let pairs = pairs.into_iter().filter_map(|(name, it)| Some((name.into(), it?.into())));
            let value =
                RestoredValue::prepare(&object, &KeyspaceSettings(pairs.collect()), 8000, 99, 1);
            assert_eq!(
                ObjectRef::decode(&value.unwrap().unwrap().parts[0]).unwrap().expiry(),
                expiry
            );
        }
    }

    #[test]
    fn missing_sibling_is_restored_only_if_it_has_a_request_of_its_own() {
        assert_eq!(choose_outcome_with_one_sibling(2), KeyOutcome::Restored);
        assert_eq!(choose_outcome_with_one_sibling(1), KeyOutcome::Kept);
    }
}
