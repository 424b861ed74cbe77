//! What coordinator and replicas tell each other about a write, beyond the messages of release
//! 4d45d51d. Those are public types that cannot grow, so it precedes their contexts, which never
//! begin with 255. Little endian; a *string* is a length u32 and that many bytes.
//!
//! | part | precedes | content |
//! |---|---|---|
//! | [`Preface`] | the context of a write | 255, repetition u8 (plus 128 after a lookup), note as a string, count u8 and that many objects as strings |
//! | note | the context of an applied write | 255, flags u8 (1 retry, 2 deletion, 4 token, 8 second step), dot, timestamp u64, first attempt u64, removal as a string |

use crate::bytes::Reader;
use crate::causality::context::ContextError;
use crate::causality::dot::{DOT_BYTES, Dot};
use crate::causality::hlc::Hlc;
use crate::causality::repetition::Repetition;
use crate::causality::second_step::FirstStep;
use crate::causality::update::AppliedChange;

const TAG: u8 = 255;
const FLAG_INFORMED: u8 = 128;
const FLAG_RETRY: u8 = 1;
const FLAG_DELETION: u8 = 2;
const FLAG_TOKEN: u8 = 4;
const FLAG_SECOND_STEP: u8 = 8;
/// A note without a removal. Longer than the result of a mutation, which may begin with [`TAG`].
const NOTE_BYTES: usize = 2 + DOT_BYTES + 8 + 8 + 4;
/// A context with 4 actors.
const USUAL_CONTEXT_BYTES: usize = 86;

/// What the coordinator adds to a client's write.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Preface<'a> {
    pub repetition: Option<Repetition>,
    /// Asks for the second step of this write.
    pub first_step: Option<FirstStep<'a>>,
    /// Objects that the replica merges first.
    pub copies: Vec<&'a [u8]>,
    /// The coordinator has read W replicas, and `copies` has what they had.
    pub is_informed: bool,
}

impl<'a> Preface<'a> {
    pub fn new(repetition: Option<Repetition>) -> Self {
        Preface { repetition, ..Preface::default() }
    }

    /// Splits the preface from the client's context; `None` if it is malformed.
    pub fn decode(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let Some(rest) = bytes.strip_prefix(&[TAG]) else { return Some((Self::default(), bytes)) };
        let mut reader = Reader::new(rest);
        let flags = reader.u8()?;
        let is_informed = flags & FLAG_INFORMED != 0;
        let repetition = match flags & !FLAG_INFORMED {
            0 => None,
            1 => Some(Repetition::Failover),
            2 => Some(Repetition::Retry),
            3 => Some(Repetition::GivenToken),
            _ => return None,
        };
        let first_step = match read_string(&mut reader)? {
            [] => None,
            note => Some(Note::decode(note)?.first_step),
        };
        let copies = (0..reader.u8()?).map(|_| read_string(&mut reader)).collect::<Option<_>>()?;
        Some((Preface { repetition, first_step, copies, is_informed }, reader.rest()))
    }

    /// An empty preface takes no bytes.
    pub fn encode(&self, context: &[u8]) -> Vec<u8> {
        if *self == Self::default() {
            return context.to_vec();
        }
        let repetition = self.repetition.map_or(0, |repetition| repetition as u8);
        let mut bytes = vec![TAG, repetition | if self.is_informed { FLAG_INFORMED } else { 0 }];
        let mut note = Vec::new();
        if let Some(first_step) = self.first_step {
            Note::after_first_step(first_step).write(&mut note);
        }
        write_string(&note, &mut bytes);
        let count = u8::try_from(self.copies.len()).unwrap_or(u8::MAX);
        bytes.reserve(
            1 + self.copies.iter().map(|copy| 4 + copy.len()).sum::<usize>() + context.len(),
        );
        bytes.push(count);
        self.copies.iter().take(count.into()).for_each(|copy| write_string(copy, &mut bytes));
        bytes.extend_from_slice(context);
        bytes
    }
}

/// What the issuing replica tells the coordinator of a blind write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Note<'a> {
    pub(crate) first_step: FirstStep<'a>,
    pub(crate) is_second_step: bool,
}

impl<'a> Note<'a> {
    pub fn after_first_step(first_step: FirstStep<'a>) -> Self {
        Note { first_step, is_second_step: false }
    }

    pub fn after_second_step(first_step: FirstStep<'a>) -> Self {
        Note { first_step, is_second_step: true }
    }

    /// The note that precedes a reply, if any.
    #[inline]
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes.strip_prefix(&[TAG])?);
        let flags = reader.u8()?;
        let first_step = FirstStep {
            dot: Dot::read(&mut reader)?,
            hlc: Hlc(reader.u64()?),
            first_attempt: reader.u64()?,
            is_retry: flags & FLAG_RETRY != 0,
            is_deletion: flags & FLAG_DELETION != 0,
            has_token: flags & FLAG_TOKEN != 0,
            removal: read_string(&mut reader)?,
        };
        Some(Note { first_step, is_second_step: flags & FLAG_SECOND_STEP != 0 })
    }

    pub(crate) fn encoded_bytes(&self) -> usize {
        NOTE_BYTES + self.first_step.removal.len()
    }

    #[inline]
    pub(crate) fn write(&self, into: &mut Vec<u8>) {
        let first = &self.first_step;
        let mut flags = 0;
        flags |= if first.is_retry { FLAG_RETRY } else { 0 };
        flags |= if first.is_deletion { FLAG_DELETION } else { 0 };
        flags |= if first.has_token { FLAG_TOKEN } else { 0 };
        flags |= if self.is_second_step { FLAG_SECOND_STEP } else { 0 };
        into.reserve(NOTE_BYTES);
        into.extend_from_slice(&[TAG, flags]);
        first.dot.write(into);
        into.extend_from_slice(&first.hlc.0.to_le_bytes());
        into.extend_from_slice(&first.first_attempt.to_le_bytes());
        write_string(first.removal, into);
    }
}

/// [`AppliedChange::encode_reply`] behind a note.
pub fn encode_noted_reply(
    note: Option<Note<'_>>,
    applied: &AppliedChange,
    key_hash: u64,
    secret: u64,
) -> Result<Vec<u8>, ContextError> {
    let mut bytes = Vec::with_capacity(NOTE_BYTES + USUAL_CONTEXT_BYTES);
    write_noted_reply(note, applied, key_hash, secret, &mut bytes)?;
    Ok(bytes)
}

/// Appends the result of [`encode_noted_reply`].
#[inline]
pub fn write_noted_reply(
    note: Option<Note<'_>>,
    applied: &AppliedChange,
    key_hash: u64,
    secret: u64,
    into: &mut Vec<u8>,
) -> Result<(), ContextError> {
    note.iter().for_each(|note| note.write(into));
    applied.write_reply(key_hash, secret, into)
}

/// What the client gets of an applied write.
#[inline]
pub fn strip_note(reply: &[u8]) -> &[u8] {
    &reply[Note::decode(reply).map_or(0, |note| note.encoded_bytes())..]
}

fn read_string<'a>(reader: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = reader.u32()?;
    reader.take(len as usize)
}

fn write_string(bytes: &[u8], into: &mut Vec<u8>) {
    into.extend_from_slice(&(bytes.len() as u32).to_le_bytes()); // messages are far below 4 GiB
    into.extend_from_slice(bytes);
}
