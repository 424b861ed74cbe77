//! RENAME: reads the old key, writes the new one, and deletes the old one unless it has changed.
//!
//! A majority decides each step. Invariant: the old key is deleted only with a value that the new
//! one has got.

use coronet_ring::Expiry;
use coronet_ring::consensus::{Action, Batch, BatchStep, Condition, ConditionalWrite, Draft};

use super::reply::Encoder;
use super::requests::Requests;
use super::task::{format_error, needs_new_token};
use crate::codec::{ConditionalReply, GetReply, PutBody};
use crate::{ErrorCode, Mutation, Quorum, ReplyFrame, Status, TypedValue};

/// The exact text of Redis, because Spring Session matches on it.
pub(super) const NO_KEY_ERROR: &str = "ERR no such key";
const MAX_ATTEMPTS: u32 = 16;

/// The request whose reply is due.
#[derive(Debug)]
enum Step {
    Read,
    /// With the context of the old key.
    Copy(Vec<u8>),
    Delete,
}

#[derive(Debug)]
pub(super) struct RenameTask {
    from: Vec<u8>,
    to: Vec<u8>,
    w: Quorum,
    max_value_bytes: usize,
    step: Step,
    attempts: u32,
    is_copied: bool,
    error: Option<String>,
}

impl RenameTask {
    pub(super) fn new(from: &[u8], to: &[u8], w: Quorum, max_value_bytes: usize) -> Self {
        RenameTask {
            from: from.to_vec(),
            to: to.to_vec(),
            w,
            max_value_bytes,
            step: Step::Read,
            attempts: 0,
            is_copied: false,
            error: None,
        }
    }

    /// Reads by a write without steps, so that a user who may not delete the key changes nothing.
    pub(super) fn read_old_key(&mut self, id: u64, requests: &mut Requests<'_>) {
        self.step = Step::Read;
        self.attempts += 1;
        let nothing = Batch::new(requests.now / 1000, Vec::new()).encode();
        let mut write = ConditionalWrite::new(Condition::Absent, Action::Batch(&nothing));
        write.returns_previous = true;
        let put = PutBody { key: &self.from, context: &[], value: &write.encode() };
        requests.send_conditional(id, put, None, Quorum::DEFAULT);
    }

    /// Returns true if the command is complete.
    pub(super) fn on_reply(&mut self, reply: &ReplyFrame<'_>, requests: &mut Requests<'_>) -> bool {
        self.take_step(reply, requests).unwrap_or_else(|error| {
            self.error = Some(error);
            true
        })
    }

    fn take_step(
        &mut self,
        reply: &ReplyFrame<'_>,
        requests: &mut Requests<'_>,
    ) -> Result<bool, String> {
        let id = reply.header.request_id;
        let result = match reply.header.status {
            _ if needs_new_token(reply) => return self.start_again(id, requests).map(|()| false),
            Status::Error(code) => return Err(format_error(code, reply.body)),
            _ => ConditionalReply::decode(reply.body)
                .map_err(|error| format!("ERR invalid reply: {error}; report this bug"))?,
        };
        match (&self.step, result.written) {
            (Step::Read, _) if result.found.is_empty() && self.is_copied => return Ok(true),
            (Step::Read, _) => self.copy_value(id, &result.found, requests)?,
            (Step::Copy(context), Some(_)) => {
                let value = &ConditionalWrite::new(Condition::Unchanged, Action::Delete).encode();
                let put = PutBody { key: &self.from, context, value };
                requests.send_conditional(id, put, None, self.w);
                (self.step, self.is_copied) = (Step::Delete, true);
            }
            (Step::Delete, Some(_)) => return Ok(true),
            (Step::Copy(_) | Step::Delete, None) => self.start_again(id, requests)?,
        }
        Ok(false)
    }

    fn start_again(&mut self, id: u64, requests: &mut Requests<'_>) -> Result<(), String> {
        if self.attempts == MAX_ATTEMPTS {
            return Err(format!(
                "ERR the key has changed during {MAX_ATTEMPTS} attempts: pause its writers"
            ));
        }
        self.read_old_key(id, requests);
        Ok(())
    }

    fn copy_value(
        &mut self,
        id: u64,
        found: &GetReply<'_>,
        requests: &mut Requests<'_>,
    ) -> Result<(), String> {
        let sibling = found.iter().next().ok_or(NO_KEY_ERROR)?;
        if found.len() > 1 {
            return Err(format!(
                "ERR the key has {} concurrent values, and only one can move: replace them by SET",
                found.len()
            ));
        }
        let batch = sibling.decode_typed_value().map(|value| {
            encode_replacement(value, sibling.expiry, requests.now / 1000)
                .ok_or("ERR the value is nested, or too large for one write: copy it in parts")
        });
        let batch = batch.transpose()?;
        let (action, expiry) = match &batch {
            Some(batch) => (Action::Batch(batch), None),
            None => (Action::Put(sibling.value), Some(sibling.expiry.into())),
        };
        let write = ConditionalWrite::new(Condition::Always, action);
        let (bytes, limit) = (write.value().len(), self.max_value_bytes);
        if bytes > limit {
            return Err(format!(
                "ERR the value has {bytes} bytes, the limit is {limit}: raise limits.value"
            ));
        }
        let put = PutBody { key: &self.to, context: &[], value: &write.encode() };
        requests.send_conditional(id, put, expiry, self.w);
        self.step = Step::Copy(found.context().to_vec());
        Ok(())
    }

    pub(super) fn write_reply(&self, encoder: &mut Encoder<'_>) {
        match &self.error {
            None => encoder.write_simple("OK"),
            Some(error) if self.is_copied => encoder.write_error(&format!(
                "ERR {}: the new key has the value, and the old one may still exist; {error}",
                ErrorCode::InDoubt
            )),
            Some(error) => encoder.write_error(error),
        }
    }
}

/// The batch that replaces any value by this one. The counters of a map become their digits.
fn encode_replacement(value: TypedValue, expiry: Expiry, now: u64) -> Option<Vec<u8>> {
    let is_string = matches!(value, TypedValue::Register(_));
    let bytes = match value {
        TypedValue::Register(bytes) => bytes,
        TypedValue::Counter(count) => Mutation::increment(count).encode(),
        TypedValue::Set(members) => Mutation::add_members(members).encode(),
        TypedValue::Map(fields) => {
            let pairs = fields.iter().map(|(name, value)| Some((&name[..], value.to_bytes()?)));
            Mutation::assign_fields(pairs.collect::<Option<Vec<_>>>()?).encode()
        }
    };
    let to_step =
        |action, expiry| BatchStep::new(ConditionalWrite::new(Condition::Always, action), expiry);
    let creation =
        to_step(if is_string { Action::Put(&bytes) } else { Action::Mutate(&bytes) }, Some(expiry));
    // A replica skips a step that fails, and reports success.
    Draft::default().apply_step(&creation, now).ok()?;
    Some(Batch::new(now, vec![to_step(Action::Delete, None), creation]).encode())
}
