//! What coordinator and issuing replica tell each other about a write.

use super::note::{Note, OwnedNote};
use crate::Hlc;
use crate::causality::context::ContextError;
use crate::causality::repetition::Repetition;
use crate::causality::reservation::{self, RESERVED, RESERVED_IN_DOUBT};
use crate::causality::update::AppliedChange;

/// What the coordinator adds to a client's write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Preface {
    pub repetition: Option<Repetition>,
    /// Asks for the second step of the write with this note.
    pub note: Option<Box<OwnedNote>>,
    /// Objects that the replica merges first.
    pub copies: Vec<Vec<u8>>,
    /// The coordinator has read W replicas, and `copies` has what they had.
    pub is_informed: bool,
}

impl Preface {
    pub fn count_copy_bytes(&self) -> usize {
        self.copies.iter().map(Vec::len).sum()
    }
}

/// A write that has its dot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedWrite {
    /// The encoded object for the other replicas to merge.
    pub object: Vec<u8>,
    /// The object as a delta from the replica's previous copy.
    pub delta: Option<Vec<u8>>,
    /// Only a blind write has one.
    pub note: Option<OwnedNote>,
    pub result: WriteResult,
    pub hlc: Hlc,
    /// Above 1 if concurrent writes remain.
    pub siblings: u16,
}

impl AppliedWrite {
    /// `noted_result`: the note, if any, and then the result as the client gets it.
    pub fn new(
        object: Vec<u8>,
        delta: Option<Vec<u8>>,
        noted_result: &[u8],
        hlc: Hlc,
        siblings: u16,
    ) -> Self {
        let note = Note::decode(noted_result);
        let bytes = &noted_result[note.as_ref().map_or(0, Note::encoded_bytes)..];
        // No context has 8 bytes.
        let result = match bytes.try_into() {
            Ok(number) => WriteResult::from_number(i64::from_le_bytes(number), hlc),
            Err(_) => WriteResult::Context(bytes.to_vec()),
        };
        AppliedWrite { object, delta, note: note.map(OwnedNote::from), result, hlc, siblings }
    }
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

    fn from_number(number: i64, hlc: Hlc) -> Self {
        match number {
            RESERVED | RESERVED_IN_DOUBT if hlc == reservation::TIMESTAMP => {
                WriteResult::Reservation { is_in_doubt: number == RESERVED_IN_DOUBT }
            }
            _ => WriteResult::Number(number),
        }
    }

    /// As the client gets it, which knows whether it has sent a mutation.
    pub fn into_bytes(self) -> Vec<u8> {
        if let WriteResult::Context(context) = self {
            return context;
        }
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        bytes
    }

    fn write(&self, into: &mut Vec<u8>) {
        let number = match *self {
            WriteResult::Context(ref context) => return into.extend_from_slice(context),
            WriteResult::Number(number) => number,
            WriteResult::Reservation { is_in_doubt: false } => RESERVED,
            WriteResult::Reservation { is_in_doubt: true } => RESERVED_IN_DOUBT,
        };
        into.extend_from_slice(&number.to_le_bytes());
    }
}
