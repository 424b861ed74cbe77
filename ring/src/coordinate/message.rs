//! The parts of calls and replies.
//!
//! The coordinator passes contexts and tokens on without decoding them. The issuing replica
//! validates them, because a forged context could make it drop siblings.

pub(crate) mod put;

use std::collections::BTreeSet;

use thiserror::Error;

use crate::causality::expiry::Expiry;
use crate::causality::object::Token;
use crate::causality::update::{ChangeError, MAX_WRITE_SIBLINGS, WriteKind};
use crate::data_types::MutationError;
use crate::hash::key_hash;

/// When a replica acknowledges a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Durability {
    /// After the WAL is synced.
    #[default]
    Durable,
    /// Before the next periodic sync; a power loss can erase the write.
    Buffered,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClientWrite {
    pub kind: WriteKind,
    /// `None` deletes.
    pub value: Option<Vec<u8>>,
    /// The client's encoded context; empty for a blind write.
    pub context: Vec<u8>,
    /// Supersede all siblings that the issuing replica has (last write wins).
    pub replace: bool,
    pub token: Option<Token>,
    /// When the client first sent the write: microseconds since the Unix epoch, by the servers'
    /// clocks as the client knows them.
    pub first_attempt: Option<u64>,
    /// `None` applies the keyspace's time to live.
    pub expiry: Option<Expiry>,
    /// Refuse the write if the issuing replica has writes that the context does not cover.
    pub if_unchanged: bool,
    /// No complete replica is left to try, so an [incomplete](ReplicaError::Incomplete) one applies
    /// the write.
    pub is_last_resort: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeySummary {
    pub key: Vec<u8>,
    /// The encoded object with value lengths in place of the values, see
    /// [`summarize`](crate::causality::resolve::summarize).
    pub object: Vec<u8>,
}

/// A key, as anti-entropy compares it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyDigest {
    pub key: Vec<u8>,
    /// See [`compute_digest`](crate::anti_entropy::leaves::compute_digest).
    pub digest: u64,
    /// Size of the encoded object.
    pub bytes: u32,
}

/// The keys that the sender of a listing has, from the position of the listing up to a bound.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KnownKeys {
    /// Inclusive; the page ends there. `None`: the end of the partition.
    pub until: Option<Vec<u8>>,
    pub hashes: BTreeSet<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyObject {
    pub key: Vec<u8>,
    pub object: Vec<u8>,
}

/// One page of the keys of a partition, ascending.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LeafKeysPage {
    pub entries: Vec<KeyDigest>,
    /// Objects of keys that are not [known](KnownKeys); these keys have no entry.
    pub objects: Vec<KeyObject>,
    /// The page covers all keys up to this one; `None`: the rest of the partition.
    pub next: Option<Vec<u8>>,
    /// Bytes that the replica has read for the page.
    pub read_bytes: u64,
}

impl LeafKeysPage {
    /// Approximate encoded size: the objects, and each key plus 16 bytes.
    pub fn bytes(&self) -> usize {
        let keys = self.entries.iter().map(|entry| &entry.key);
        let keys = keys.chain(self.objects.iter().map(|sent| &sent.key));
        keys.map(|key| key.len() + 16).sum::<usize>() + self.object_bytes()
    }

    pub fn object_bytes(&self) -> usize {
        self.objects.iter().map(|sent| sent.object.len()).sum()
    }
}

/// The replica refused a request. Nothing was applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ReplicaError {
    #[error("replica is busy: retry after a backoff")]
    Busy,
    /// The node is not, or not yet, a replica of the partition, so it cannot report a key as
    /// absent.
    #[error("node is not a replica of the partition: retry once the topology has spread")]
    NotReplica,
    #[error("replica's disk is full: free space or add nodes")]
    DiskFull,
    #[error("replica is shutting down: retry on another node")]
    ShuttingDown,
    /// The stored object failed its checksum.
    #[error("replica's copy is corrupt: check its disk and run `coronet repair`")]
    Corrupt,
    /// The replica lost data and must take a new incarnation first.
    #[error("replica is fenced until it has a new incarnation: retry")]
    Fenced,
    /// The context is corrupt or forged, or belongs to another key or cluster.
    #[error("invalid context: use the one returned by a read of this key")]
    BadContext,
    #[error(
        "the key has too many siblings, the limit is {MAX_WRITE_SIBLINGS}: read it and write the \
         merged value with the context of that read"
    )]
    TooManySiblings,
    /// The values of the siblings would together exceed the limit; the client must read and resolve
    /// them.
    #[error(
        "the concurrent values of the key would have {bytes} bytes, the limit is {limit}: read it \
         and write the merged value with the context of that read"
    )]
    TooLarge { bytes: u64, limit: u64 },
    /// The write may have been applied and superseded, or would undo later ones.
    #[error(
        "the write arrived too long after its first attempt, or its key is too busy to tell: it \
         may have been applied, and others may have changed the key since; \
         read the key and write again"
    )]
    TooOld,
    /// The write was conditional, and the key has writes that its context does not cover.
    #[error("others have written the key since it was read: read it again")]
    Changed,
    /// A field is invalid or exceeds a limit.
    #[error("invalid request: check its fields against the limits of the replica")]
    Invalid,
    /// The node does not know the keyspace yet, so it cannot report a key as absent.
    #[error("replica does not know the keyspace yet: retry")]
    UnknownKeyspace,
    /// Reading or writing the replica's disk failed. Unlike [`ReplicaError::Corrupt`] it says
    /// nothing about the stored data.
    #[error("replica has an I/O error: check its log and its disk")]
    Io,
    /// The replica has lost data and is being rebuilt. It merges objects, but its copies prove
    /// nothing, and a blind write that it applied would not replace what it lacks.
    #[error("replica is being rebuilt: retry later")]
    Incomplete,
    /// The request began in a cycle of garbage collection that is too far from the replica's, so
    /// that one of the two may hold a value whose tombstone is gone.
    #[error("request or replica is outdated: retry")]
    Outdated,
    #[error("replica's copy is not the base of the delta: send the whole object")]
    MissingBase,
    #[error(transparent)]
    Mutation(MutationError),
}

impl ReplicaError {
    /// Whether every replica would refuse the request, so that trying another is useless.
    pub fn is_final(self) -> bool {
        matches!(
            self,
            ReplicaError::BadContext
                | ReplicaError::TooManySiblings
                | ReplicaError::TooLarge { .. }
                | ReplicaError::TooOld
                | ReplicaError::Changed
                | ReplicaError::Invalid
                | ReplicaError::Mutation(_)
        )
    }
}

impl From<ChangeError> for ReplicaError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::TooManySiblings => ReplicaError::TooManySiblings,
            ChangeError::TooLarge { bytes, limit } => ReplicaError::TooLarge { bytes, limit },
            ChangeError::TooOld => ReplicaError::TooOld,
            ChangeError::Changed => ReplicaError::Changed,
            ChangeError::CounterExhausted => ReplicaError::Fenced,
            ChangeError::Stored(_) => ReplicaError::Corrupt,
            ChangeError::Mutation(error) => ReplicaError::Mutation(error),
        }
    }
}

/// Digest of an encoded object. Copies that have seen the same writes have the same bytes.
pub fn hash_object(object: &[u8]) -> u64 {
    key_hash(object)
}
