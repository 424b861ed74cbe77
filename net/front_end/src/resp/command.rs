//! A decoded Redis command: the operation that the node executes.

use std::ops::RangeInclusive;

use coronet_ring::Expiry;
use coronet_ring::data_types::Outline;
use coronet_wire::Quorum;

use super::atomic::{AtomicWrite, BatchTask, WriteReply};
use super::data_types::TypedCommand;
use super::script::{Rewrite, ScriptCommand};
use super::sets::SetOperation;

/// The property of a value that a read command returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadReply {
    Value,
    Length,
    /// GETRANGE, with its first and last position.
    Range(i64, i64),
    Type,
    /// The remaining lifetime, in units of this many milliseconds.
    TimeToLive(u64),
    /// The expiry since the Unix epoch, in units of this many milliseconds.
    ExpiryTime(u64),
    /// MEMORY USAGE, with the bytes of the key.
    Size(usize),
    /// RENAME of a key to itself: OK, or an error if it is absent.
    Presence,
    /// All siblings with their causal context.
    Siblings,
}

impl ReadReply {
    /// The bytes that the reply needs beside the outline of the value; `None` if it needs the value.
    pub(super) fn find_range(self) -> Option<RangeInclusive<i64>> {
        match self {
            Self::Value | Self::Size(_) | Self::Siblings => None,
            Self::Range(first, last) => Some(first..=last),
            Self::Length
            | Self::Type
            | Self::TimeToLive(_)
            | Self::ExpiryTime(_)
            | Self::Presence => Some(Outline::NO_BYTES),
        }
    }
}

/// The expiry that a command asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Timeout {
    /// If the command takes effect when it is read.
    pub(super) at: Expiry,
    /// Milliseconds from when it takes effect; `None` if it names a point in time, or a past one.
    pub(super) lifetime: Option<u64>,
}

impl From<Expiry> for Timeout {
    fn from(at: Expiry) -> Self {
        Timeout { at, lifetime: None }
    }
}

/// The expiry of a value that replaces another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NewExpiry {
    /// The keyspace's time to live applies.
    Default,
    Keep,
    At(Timeout),
}

impl NewExpiry {
    pub(super) fn time(self) -> Option<Timeout> {
        if let NewExpiry::At(time) = self { Some(time) } else { None }
    }
}

/// Reads a key, then changes its value or expiry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Update {
    /// `None` changes only the expiry, and does nothing if there is no value.
    pub(super) value: Option<Vec<u8>>,
    pub(super) expiry: NewExpiry,
    pub(super) reply: WriteReply,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ManyKeys {
    /// MGET.
    Values,
    /// EXISTS.
    Count,
    /// DEL: counts, then deletes what exists.
    Delete,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ScanOptions {
    pub(super) cursor: u64,
    pub(super) pattern: Vec<u8>,
    pub(super) count: u32,
    pub(super) has_values: bool,
    /// As TYPE returns it.
    pub(super) type_name: Option<&'static str>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command<'a> {
    Read {
        key: &'a [u8],
        reply: ReadReply,
        r: Quorum,
    },
    Write {
        key: &'a [u8],
        value: &'a [u8],
        expiry: Option<Timeout>,
    },
    /// CORONET.PUT: replies with the new context.
    Put {
        key: &'a [u8],
        value: &'a [u8],
        context: Vec<u8>,
        w: Quorum,
    },
    Update {
        key: &'a [u8],
        update: Update,
    },
    Conditional {
        key: &'a [u8],
        write: AtomicWrite,
    },
    /// EXEC of a transaction on one key.
    Batch {
        key: &'a [u8],
        batch: Box<BatchTask>,
    },
    Typed {
        key: &'a [u8],
        command: Box<TypedCommand>,
    },
    Many {
        keys: Vec<&'a [u8]>,
        kind: ManyKeys,
    },
    /// MSET; each key once.
    WriteMany(Vec<(&'a [u8], &'a [u8])>),
    Scan(ScanOptions),
    CountKeys,
    /// KEYS with its pattern.
    Keys(Vec<u8>),
    Flush {
        has_all_databases: bool,
    },
    Rewrite {
        key: &'a [u8],
        rewrite: Rewrite<'a>,
        /// The whole command, for the replica that runs it.
        words: Vec<&'a [u8]>,
    },
    /// The keys differ.
    Rename {
        from: &'a [u8],
        to: &'a [u8],
    },
    /// At least two keys differ.
    Combine {
        keys: Vec<&'a [u8]>,
        operation: SetOperation,
    },
    /// SELECT of another database than 0.
    Select(i64),
    Watch {
        key: &'a [u8],
    },
    Script(Box<ScriptCommand<'a>>),
    /// A command that concerns only the connection.
    Session,
}
