//! What coordinator and issuing replica tell each other about a write.

use std::ops::Range;

use smallvec::SmallVec;

use crate::Hlc;
use crate::causality::context::ContextError;
use crate::causality::repetition::Repetition;
use crate::causality::reservation::{self, RESERVED, RESERVED_IN_DOUBT};
use crate::causality::second_step::FirstStep;
use crate::causality::update::AppliedChange;
use crate::coordinate::preface::{Note, Preface};

/// A [`Preface`] that owns its content.
#[derive(Debug, Clone, Default)]
pub struct OwnedPreface {
    pub repetition: Option<Repetition>,
    /// Asks for the second step of the write with this note.
    pub note: Option<Box<OwnedNote>>,
    /// Objects that the replica merges first.
    pub copies: Copies,
    /// The coordinator has read W replicas, and `copies` has what they had.
    pub is_informed: bool,
}

impl OwnedPreface {
    pub fn borrow(&self) -> Preface<'_> {
        Preface {
            repetition: self.repetition,
            first_step: self.note.as_deref().map(OwnedNote::first_step),
            copies: self.copies.ranges.iter().map(|at| &self.copies.buffer[at.clone()]).collect(),
            is_informed: self.is_informed,
        }
    }
}

/// Encoded objects in one buffer, which can be that of their message.
#[derive(Debug, Clone, Default)]
pub struct Copies {
    pub(super) buffer: Vec<u8>,
    pub(super) ranges: SmallVec<[Range<usize>; 2]>,
}

impl Copies {
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(crate) fn count_bytes(&self) -> usize {
        self.ranges.iter().map(Range::len).sum()
    }
}

impl<'a> FromIterator<&'a [u8]> for Copies {
    fn from_iter<I: IntoIterator<Item = &'a [u8]>>(objects: I) -> Self {
        let objects: SmallVec<[&[u8]; 4]> = objects.into_iter().collect();
        let mut copies = Copies::default();
        copies.buffer.reserve(objects.iter().map(|object| object.len()).sum());
        for object in objects {
            copies.ranges.push(copies.buffer.len()..copies.buffer.len() + object.len());
            copies.buffer.extend_from_slice(object);
        }
        copies
    }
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
    pub(crate) fn first_step(&self) -> FirstStep<'_> {
        FirstStep { removal: &self.removal, ..self.note.first_step }
    }

    pub(crate) fn is_second_step(&self) -> bool {
        self.note.is_second_step
    }

    pub(super) fn borrow(&self) -> Note<'_> {
        Note { first_step: self.first_step(), ..self.note }
    }
}

/// A write that has its dot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedWrite {
    /// The encoded object for the other replicas to merge.
    pub object: Vec<u8>,
    /// The object as a [delta](crate::coordinate::delta) from the replica's previous copy.
    pub delta: Option<Vec<u8>>,
    /// Only a blind write has one.
    pub note: Option<OwnedNote>,
    pub result: WriteResult,
    pub hlc: Hlc,
    /// Above 1 if concurrent writes remain.
    pub siblings: u16,
}

/// What the client gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteResult {
    /// For its next write; encoded.
    Context(Vec<u8>),
    /// Of a mutation.
    Number(i64),
    /// A touch has only made a [reservation].
    Reservation {
        /// A silent replica may have applied the touch.
        is_in_doubt: bool,
    },
}

impl WriteResult {
    /// A context is bound to the key and the cluster's secret.
    pub fn new(applied: &AppliedChange, key_hash: u64, secret: u64) -> Result<Self, ContextError> {
        match applied.result {
            Some(number) => Ok(WriteResult::from_number(number, applied.hlc)),
            None => applied.encode_reply(key_hash, secret).map(WriteResult::Context),
        }
    }

    pub(super) fn from_number(number: i64, hlc: Hlc) -> Self {
        match number {
            RESERVED | RESERVED_IN_DOUBT if hlc == reservation::TIMESTAMP => {
                WriteResult::Reservation { is_in_doubt: number == RESERVED_IN_DOUBT }
            }
            _ => WriteResult::Number(number),
        }
    }

    /// As the client gets it, which knows whether it has sent a mutation.
    pub(crate) fn write(&self, into: &mut Vec<u8>) {
        let number = match *self {
            WriteResult::Context(ref context) => return into.extend_from_slice(context),
            WriteResult::Number(number) => number,
            WriteResult::Reservation { is_in_doubt: false } => RESERVED,
            WriteResult::Reservation { is_in_doubt: true } => RESERVED_IN_DOUBT,
        };
        into.extend_from_slice(&number.to_le_bytes());
    }
}
