//! The messages of rounds, and of the handover of their registers.

use super::register::{Ballot, Register};
use crate::Hlc;
use crate::bytes::{Reader, read_object, read_string, write_object, write_string, write_u64};

/// The bits of a promise's last byte, which is left out if it is 0.
const FLAG_TIME_UNSTEADY: u8 = 1;
const FLAG_HEAD: u8 = 2;

/// A request of a proposer. Its key may be another one of the leaf than that of the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// The replica responds with a [`Promise`]. `wants_head` is a last byte 1, or none; release
    /// 0.2.0 ignores it.
    Prepare { ballot: Ballot, key: Vec<u8>, wants_head: bool },
    /// Accept or commit: the replica merges the object, if any, and then stores the register.
    Store { register: Register, object: Option<Vec<u8>> },
}

impl Step {
    pub fn ballot(&self) -> Ballot {
        match self {
            Step::Prepare { ballot, .. } => *ballot,
            Step::Store { register, .. } => register.ballot,
        }
    }

    pub fn key(&self) -> &[u8] {
        match self {
            Step::Prepare { key, .. } => key,
            Step::Store { register, .. } => &register.key,
        }
    }

    pub fn name(&self) -> &'static str {
        match self {
            Step::Prepare { .. } => "prepare",
            Step::Store { register, .. } if register.find_proposal().is_some() => "accept",
            Step::Store { .. } => "commit",
        }
    }

    /// At least the length of the encoding.
    pub fn estimate_bytes(&self) -> usize {
        match self {
            Step::Prepare { key, .. } => 13 + key.len(),
            Step::Store { register, object } => {
                register.estimate_bytes() + object.as_ref().map_or(0, Vec::len)
            }
        }
    }

    pub fn write(&self, into: &mut Vec<u8>) {
        match self {
            Step::Prepare { ballot, key, wants_head } => {
                write_u64(*ballot, into);
                write_string(key, into);
                into.extend(wants_head.then_some(1));
            }
            Step::Store { register, object } => {
                register.write(into);
                write_object(object.as_deref(), into);
            }
        }
    }

    pub fn read_prepare(reader: &mut Reader<'_>) -> Option<Self> {
        let (ballot, key) = (reader.u64()?, read_string(reader)?.to_vec());
        Some(Step::Prepare { ballot, key, wants_head: reader.u8() == Some(1) })
    }

    pub fn read_store(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Step::Store { register: Register::read(reader)?, object: read_object(reader)? })
    }
}

/// Register and copy were read after the promise.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Promise {
    pub register: Register,
    pub copy: Option<Vec<u8>>,
    /// See [`Promises::highest`](crate::consensus::Promises::highest).
    pub highest: Ballot,
    pub wall_micros: u64,
    pub stable_point: Hlc,
    /// See [`TokenClock`](crate::causality::token_clock::TokenClock).
    pub is_time_unsteady: bool,
    /// The copy is a [head](crate::causality::replacement), as the prepare has allowed.
    pub is_head: bool,
}

impl Promise {
    /// At least the length of the encoding.
    pub fn estimate_bytes(&self) -> usize {
        32 + self.register.estimate_bytes() + self.copy.as_ref().map_or(0, Vec::len)
    }

    pub fn write(&self, into: &mut Vec<u8>) {
        self.register.write(into);
        write_object(self.copy.as_deref(), into);
        for number in [self.highest, self.wall_micros, self.stable_point.0] {
            write_u64(number, into);
        }
        let flags = (u8::from(self.is_time_unsteady) * FLAG_TIME_UNSTEADY)
            | (u8::from(self.is_head) * FLAG_HEAD);
        into.extend((flags != 0).then_some(flags));
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let reader = &mut Reader::new(bytes);
        let (register, copy) = (Register::read(reader)?, read_object(reader)?);
        let [highest, wall_micros, stable_point] = [reader.u64()?, reader.u64()?, reader.u64()?];
        let flags = reader.u8().unwrap_or(0);
        Some(Promise {
            register,
            copy,
            highest,
            wall_micros,
            stable_point: Hlc(stable_point),
            is_time_unsteady: flags & FLAG_TIME_UNSTEADY != 0,
            is_head: flags & FLAG_HEAD != 0,
        })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RegisterPage {
    /// The highest ballot that the source has seen; 0 if it has never taken part in a round.
    pub highest: Ballot,
    /// The first leaf of the next page; 0 after the last one.
    pub next: u8,
    pub registers: Vec<Register>,
}

impl RegisterPage {
    pub fn write(&self, into: &mut Vec<u8>) {
        write_u64(self.highest, into);
        into.push(self.next);
        self.registers.iter().for_each(|register| register.write(into));
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let mut page = Self { highest: reader.u64()?, next: reader.u8()?, registers: Vec::new() };
        while !reader.is_empty() {
            page.registers.push(Register::read(reader)?);
        }
        Some(page)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HandoverRequest {
    /// The replica responds with a page that begins at this leaf.
    List(u8),
    /// The replica promises the ballot for the partition, and stores the registers whose ballot
    /// exceeds that of its own.
    Adopt(RegisterPage),
}
