//! Keyspace definitions.
//!
//! A keyspace's id is a hash of its name, so two nodes that create it at the same time get the same
//! id. Of two definitions the higher version wins, then the higher author id, then the higher
//! content, so every node chooses the same one.

pub use coronet_model::keyspace::DEFAULT_NAME;
use thiserror::Error;

use crate::bytes::{Reader, read_bool, read_list, read_text, write_list, write_text};
use crate::causality::resolve::Conflicts;
use crate::ids::{KeyspaceId, NodeId};
use crate::placement::table::MAX_REPLICAS;
use crate::quorum::QuorumSize;
use std::collections::BTreeMap;

pub const MAX_KEYSPACES: usize = 1024;
pub const MAX_NAME_BYTES: usize = 128;

/// Most engine options of a keyspace.
pub const MAX_OPTIONS: usize = 64;

/// Longest name or value of an engine option.
pub const MAX_OPTION_BYTES: usize = 256;

/// With the value `yes`, this setting lets a CREATE use the name of a dropped keyspace.
pub const REUSE_NAME: &str = "reuse_name";

/// Exceeds every version taken from a wall clock, so that no concurrent change undoes a drop.
const FIRST_DROPPED_VERSION: u64 = 1 << 62;
/// From there on, each drop and each reuse of the name begins a range of this many versions.
const VERSIONS_PER_RANGE: u64 = 1 << 32;

/// The definition was refused.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum KeyspaceError {
    #[error(
        "invalid keyspace name: use 1 to {MAX_NAME_BYTES} letters (a to z), digits, '_', '-' or '.'"
    )]
    Name,
    /// The name's hash, or the id of its feed, is that of internal data.
    #[error("the id of this keyspace name is reserved: choose another name")]
    Reserved,
    #[error(
        "quorum settings are out of range: use N from 1 to {MAX_REPLICAS}, R and W from 1 to N"
    )]
    Quorum,
    /// Too many, too long, or not sorted by name.
    #[error(
        "options exceed a limit: use at most {MAX_OPTIONS}, each of at most {MAX_OPTION_BYTES} \
         bytes"
    )]
    Options,
    /// Another keyspace's name has the same hash.
    #[error("the id of this name is taken by keyspace {0:?}: choose another name")]
    Taken(String),
    #[error(
        "there are {0} keyspaces, dropped ones included, which is the limit: \
         alter an existing one instead"
    )]
    TooMany(usize),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyspaceDefinition {
    /// Unique in the cluster.
    pub name: String,
    /// Rises with every change.
    pub version: u64,
    /// The node that made this version.
    pub author: NodeId,
    /// The definition of a dropped keyspace stays, so that an older one cannot bring it back.
    pub dropped: bool,
    /// Number of replicas, unless a change of the topology has set another.
    pub n: u8,
    /// Default R.
    pub r: u8,
    /// Default W.
    pub w: u8,
    pub conflicts: Conflicts,
    /// Options of the storage engine, ascending by name.
    pub options: Vec<(String, String)>,
}

pub fn is_valid_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
}

impl KeyspaceDefinition {
    pub fn id(&self) -> KeyspaceId {
        KeyspaceId::of(&self.name)
    }

    /// How often the name has been used again after a drop.
    pub fn generation(&self) -> u64 {
        (self.version.saturating_sub(FIRST_DROPPED_VERSION) / VERSIONS_PER_RANGE).div_ceil(2)
    }

    /// The version for the drop of this keyspace or, if it is dropped, for the reuse of its name.
    pub fn next_range_version(&self) -> u64 {
        let range = self.version / VERSIONS_PER_RANGE + 1;
        range.saturating_mul(VERSIONS_PER_RANGE).max(FIRST_DROPPED_VERSION)
    }

    pub fn replication(&self) -> Replication {
        Replication::new(self.id(), self.n)
    }

    /// The definition with another N. A majority remains a majority, and "all" remains all.
    pub fn resized_to(&self, n: u8) -> KeyspaceDefinition {
        let resize = |count| {
            QuorumSize::from_setting(count, self.n)
                .count_required(n.into())
                .map_or(n, |count| count as u8)
        };
        KeyspaceDefinition { n, r: resize(self.r), w: resize(self.w), ..self.clone() }
    }

    pub fn validate(&self) -> Result<(), KeyspaceError> {
        if !is_valid_name(&self.name) {
            return Err(KeyspaceError::Name);
        }
        if self.name != DEFAULT_NAME && self.has_reserved_id() {
            return Err(KeyspaceError::Reserved);
        }
        if self.n > MAX_REPLICAS || !self.is_valid_quorum(self.r) || !self.is_valid_quorum(self.w) {
            return Err(KeyspaceError::Quorum);
        }
        if self.has_valid_options() { Ok(()) } else { Err(KeyspaceError::Options) }
    }

    fn has_reserved_id(&self) -> bool {
        let id = self.id();
        id.min(id.feed_id()) < KeyspaceId::FIRST_NAMED || id == KeyspaceId::DEFAULT.feed_id()
    }

    fn is_valid_quorum(&self, count: u8) -> bool {
        (1..=self.n).contains(&count)
    }

    fn has_valid_options(&self) -> bool {
        self.options.len() <= MAX_OPTIONS
            && self
                .options
                .iter()
                .all(|(name, value)| name.len().max(value.len()) <= MAX_OPTION_BYTES)
            && self.options.is_sorted_by(|a, b| a.0 < b.0)
    }

    /// Whether this definition replaces `other`, which has the same id.
    pub fn is_newer_than(&self, other: &KeyspaceDefinition) -> bool {
        self.sort_key() > other.sort_key()
    }

    /// An author never reuses a version, so the fields after the author matter only after a bug or
    /// for forged definitions.
    fn sort_key(&self) -> impl Ord + '_ {
        let lww = self.conflicts == Conflicts::LastWriteWins;
        let rest = (self.dropped, self.n, self.r, self.w, lww, &self.options, &self.name);
        (self.version, self.author, rest)
    }
}

pub(crate) fn write_keyspace(keyspace: &KeyspaceDefinition, into: &mut Vec<u8>) {
    write_text(&keyspace.name, into);
    into.extend_from_slice(&keyspace.version.to_le_bytes());
    into.extend_from_slice(&keyspace.author.0.to_le_bytes());
    let lww = u8::from(keyspace.conflicts == Conflicts::LastWriteWins);
    let dropped = u8::from(keyspace.dropped);
    into.extend_from_slice(&[dropped, keyspace.n, keyspace.r, keyspace.w, lww]);
    write_list(&keyspace.options, into, |(name, value), into| {
        write_text(name, into);
        write_text(value, into);
    });
}

pub(crate) fn read_keyspace(reader: &mut Reader<'_>) -> Option<KeyspaceDefinition> {
    Some(KeyspaceDefinition {
        name: read_text(reader, MAX_NAME_BYTES)?,
        version: reader.u64()?,
        author: NodeId(reader.u128()?),
        dropped: read_bool(reader)?,
        n: reader.u8()?,
        r: reader.u8()?,
        w: reader.u8()?,
        conflicts: match read_bool(reader)? {
            true => Conflicts::LastWriteWins,
            false => Conflicts::Siblings,
        },
        options: read_list(reader, MAX_OPTIONS, |reader| {
            Some((read_text(reader, MAX_OPTION_BYTES)?, read_text(reader, MAX_OPTION_BYTES)?))
        })?,
    })
}

/// N of the keyspaces for which a change has set it.
pub type ReplicaCounts = BTreeMap<KeyspaceId, u8>;

/// A keyspace with the N of its definition, which holds until a change sets another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replication {
    pub keyspace: KeyspaceId,
    pub defined_n: u8,
}

impl Replication {
    pub fn new(keyspace: KeyspaceId, defined_n: u8) -> Self {
        Replication { keyspace, defined_n }
    }

    pub(crate) fn resolve_n(self, counts: &ReplicaCounts) -> u8 {
        counts.get(&self.keyspace).copied().unwrap_or(self.defined_n)
    }
}
