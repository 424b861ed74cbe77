//! What the issuing replica tells the coordinator of a blind write.
//!
//! The fast path keeps a note as bytes, ahead of the client's context, which never begins with 255:
//! 255, flags u8 (1 retry, 2 deletion, 4 token, 8 second step), dot, timestamp u64, first attempt
//! u64, removal as a byte string.

use crate::bytes::{Reader, read_string, write_string};
use crate::causality::dot::{DOT_BYTES, Dot};
use crate::causality::hlc::Hlc;
use crate::causality::second_step::FirstStep;

const TAG: u8 = 255;
const FLAG_RETRY: u8 = 1;
const FLAG_DELETION: u8 = 2;
const FLAG_TOKEN: u8 = 4;
const FLAG_SECOND_STEP: u8 = 8;
/// A note without a removal. Longer than the result of a mutation, which may begin with [`TAG`].
const NOTE_BYTES: usize = 2 + DOT_BYTES + 8 + 8 + 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Note<'a> {
    pub first_step: FirstStep<'a>,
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
    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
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
    pub fn write(&self, into: &mut Vec<u8>) {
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

/// What the client gets of an applied write.
#[inline]
pub fn strip_note(reply: &[u8]) -> &[u8] {
    &reply[Note::decode(reply).map_or(0, |note| note.encoded_bytes())..]
}

/// A [`Note`] that owns its removal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnedNote {
    /// Without the removal.
    note: Note<'static>,
    removal: Vec<u8>,
}

impl From<Note<'_>> for OwnedNote {
    fn from(Note { first_step: step, is_second_step }: Note<'_>) -> Self {
        let FirstStep { dot, hlc, first_attempt, is_retry, is_deletion, has_token, removal } = step;
        let first_step =
            FirstStep { dot, hlc, first_attempt, is_retry, is_deletion, has_token, removal: &[] };
        OwnedNote { note: Note { first_step, is_second_step }, removal: removal.to_vec() }
    }
}

impl OwnedNote {
    pub fn first_step(&self) -> FirstStep<'_> {
        FirstStep { removal: &self.removal, ..self.note.first_step }
    }

    pub(crate) fn is_second_step(&self) -> bool {
        self.note.is_second_step
    }

    pub fn as_note(&self) -> Note<'_> {
        Note { first_step: self.first_step(), ..self.note }
    }
}
