//! RENAME: reads the old key, writes the new one, and deletes the old one unless it has changed.
//! If it has, the command takes its copy back and starts again.
//!
//! A majority decides each step. Invariants: the old key is deleted only with a value that the new
//! one has got, and only the command that has deleted it succeeds.

use coronet_ring::Expiry;
use coronet_ring::consensus::{Action, Batch, Condition, ConditionalWrite, RecordValue};
use coronet_wire::codec::{ConditionalReply, GetReply, PutBody};
use coronet_wire::{ErrorCode, Quorum, ReplyFrame, Status};

use super::errors::{describe_error, describe_invalid_reply, format_error};
use super::reply::Encoder;
use super::requests::Requests;
use super::task::needs_new_token;

/// The exact text of Redis, because Spring Session matches on it.
pub(super) const NO_KEY_ERROR: &str = "ERR no such key";
/// Most reads by which a command delays its next attempt. Two renames in opposite directions would
/// otherwise undo each other in step.
const MAX_IDLE_READS: u8 = 15;
const MAX_ATTEMPTS: u32 = 16;

/// The request whose reply is due.
#[derive(Debug)]
enum Step {
    Read,
    /// With the context of the old key.
    Copy(Vec<u8>),
    Delete(Undo),
    TakeBack(Undo),
}

/// Gives the new key its earlier values, unless another client has written it since the copy.
#[derive(Debug)]
struct Undo {
    /// Of the copy.
    context: Vec<u8>,
    earlier: Values,
}

/// All values of a key, in the form in which one write stores them.
#[derive(Debug)]
enum Values {
    None,
    Plain(Vec<u8>, Expiry),
    Record(Vec<u8>),
}

impl Values {
    fn new(found: &GetReply<'_>) -> Self {
        let mut siblings = Vec::from_iter(found.iter());
        siblings.sort_by_key(|it| (!it.typed, it.hlc));
        match &siblings[..] {
            [] => Values::None,
            [only] if !only.typed => Values::Plain(only.value.to_vec(), only.expiry),
            all => {
                let values = all.iter().map(|it| RecordValue {
                    is_typed: it.typed,
                    expiry: Some(it.expiry),
                    bytes: it.value,
                });
                Values::Record(RecordValue::encode_all(&Vec::from_iter(values)))
            }
        }
    }
}

#[derive(Debug)]
pub(super) struct RenameTask {
    from: Vec<u8>,
    to: Vec<u8>,
    w: Quorum,
    max_value_bytes: usize,
    step: Step,
    attempts: u32,
    idle_reads: u8,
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
            attempts: 1,
            idle_reads: 0,
            error: None,
        }
    }

    /// Reads by a write without steps, so that a user who may not delete the key changes nothing.
    pub(super) fn read_old_key(&mut self, id: u64, requests: &mut Requests<'_>) {
        self.step = Step::Read;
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
        let result = match (reply.header.status, &self.step) {
            (_, Step::TakeBack(undo)) if needs_new_token(reply) => {
                return self
                    .write_new_key(id, &undo.earlier, Some(&undo.context), requests)
                    .map(|()| false);
            }
            _ if needs_new_token(reply) => None,
            (Status::Error(code), _) => return Err(format_error(code, reply.body)),
            _ => Some(ConditionalReply::decode(reply.body).map_err(describe_invalid_reply)?),
        };
        match (std::mem::replace(&mut self.step, Step::Read), result) {
            (Step::Read, Some(_)) if self.idle_reads > 0 => {
                self.idle_reads -= 1;
                self.read_old_key(id, requests);
            }
            (Step::Read, Some(read)) => self.copy_value(id, &read.found, requests)?,
            (Step::Copy(context), Some(ConditionalReply { written: Some(copy), found })) => {
                let value = &ConditionalWrite::new(Condition::Unchanged, Action::Delete).encode();
                let put = PutBody { key: &self.from, context: &context, value };
                requests.send_conditional(id, put, None, self.w);
                self.step = Step::Delete(Undo {
                    context: copy.context.to_vec(),
                    earlier: Values::new(&found),
                });
            }
            (Step::Delete(_), Some(ConditionalReply { written: Some(_), .. })) => return Ok(true),
            (Step::Delete(undo), _) => {
                let sent = self.write_new_key(id, &undo.earlier, Some(&undo.context), requests);
                self.step = Step::TakeBack(undo);
                sent?;
            }
            (Step::Read | Step::Copy(_) | Step::TakeBack(_), _) => {
                self.start_again(id, requests)?
            }
        }
        Ok(false)
    }

    fn start_again(&mut self, id: u64, requests: &mut Requests<'_>) -> Result<(), String> {
        if self.attempts == MAX_ATTEMPTS {
            return Err(format!(
                "BUSY ERR not applied: the old key has changed during {MAX_ATTEMPTS} attempts; pause its writers"
            ));
        }
        self.attempts += 1;
        // The first repetition starts at once.
        if self.attempts > 2 {
            self.idle_reads = requests.tokens.draw_byte() & MAX_IDLE_READS;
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
        match found.len() {
            0 => return Err(NO_KEY_ERROR.to_owned()),
            1 => self.write_new_key(id, &Values::new(found), None, requests)?,
            values => {
                return Err(format!(
                    "UNSUPPORTED ERR the key has {values} concurrent values, and only one can move: replace them by SET"
                ));
            }
        }
        self.step = Step::Copy(found.context().to_vec());
        Ok(())
    }

    /// With a context, only if the key is unchanged. Otherwise the reply has the replaced values.
    fn write_new_key(
        &self,
        id: u64,
        values: &Values,
        context: Option<&[u8]>,
        requests: &mut Requests<'_>,
    ) -> Result<(), String> {
        let (action, expiry) = match values {
            Values::None => (Action::Delete, None),
            Values::Plain(value, expiry) => (Action::Put(value), Some((*expiry).into())),
            Values::Record(record) => (Action::Import(record), None),
        };
        let mut write = ConditionalWrite::new(
            context.map_or(Condition::Always, |_| Condition::Unchanged),
            action,
        );
        write.returns_previous = context.is_none();
        let (bytes, limit) = (write.value().len(), self.max_value_bytes);
        if bytes > limit {
            return Err(format!(
                "UNSUPPORTED ERR the value has {bytes} bytes, the limit is {limit}: raise limits.value"
            ));
        }
        let put =
            PutBody { key: &self.to, context: context.unwrap_or_default(), value: &write.encode() };
        requests.send_conditional(id, put, expiry, self.w);
        Ok(())
    }

    pub(super) fn write_reply(&self, encoder: &mut Encoder<'_>) {
        match &self.error {
            None => encoder.write_simple("OK"),
            Some(error) if matches!(self.step, Step::Delete(_) | Step::TakeBack(_)) => {
                let text =
                    format!("the new key has the value, and the old one may still exist; {error}");
                encoder.write_error(&describe_error(ErrorCode::InDoubt, &text));
            }
            Some(error) => encoder.write_error(error),
        }
    }
}
