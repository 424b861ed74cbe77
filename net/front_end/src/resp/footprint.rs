//! The keys and values of a command, by which a connection orders and limits it.

use coronet_ring::key_hash;
use smallvec::SmallVec;

use super::command::{Command, ManyKeys};
use super::data_types::TypedCommand;
use crate::queue::KeyUse;

/// The key hashes of a command. Allocates only for commands with several keys.
pub(super) type KeyHashes = SmallVec<u64, 1>;

impl Command<'_> {
    #[inline]
    pub(super) fn hash_keys(&self) -> KeyHashes {
        let mut hashes = KeyHashes::new();
        self.for_each_key(|key| hashes.push(key_hash(key)));
        hashes
    }

    #[inline]
    pub(super) fn for_each_key(&self, mut visit: impl FnMut(&[u8])) {
        match self {
            Command::Read { key, .. }
            | Command::Write { key, .. }
            | Command::Put { key, .. }
            | Command::Typed { key, .. }
            | Command::Conditional { key, .. }
            | Command::Batch { key, .. }
            | Command::Watch { key }
            | Command::Rewrite { key, .. }
            | Command::Update { key, .. } => visit(key),
            Command::Script(script) => script.key.into_iter().for_each(visit),
            Command::Rename { from, to } => [*from, *to].into_iter().for_each(visit),
            Command::Many { keys, .. } | Command::Combine { keys, .. } => {
                keys.iter().for_each(|key| visit(key))
            }
            Command::WriteMany(writes) => writes.iter().for_each(|(key, _)| visit(key)),
            Command::Scan(_)
            | Command::CountKeys
            | Command::Keys(_)
            | Command::Select(_)
            | Command::Flush { .. }
            | Command::Session => {}
        }
    }

    /// Whether the command concerns all keys or the following commands, and so runs alone.
    pub(super) fn is_barrier(&self) -> bool {
        matches!(
            self,
            Command::Scan(_)
                | Command::CountKeys
                | Command::Keys(_)
                | Command::Select(_)
                | Command::Flush { .. }
                | Command::Watch { .. }
        )
    }

    /// Whether only the replica that decides can run the command.
    pub(super) fn needs_runner(&self) -> bool {
        matches!(self, Command::Script(_) | Command::Rewrite { .. })
    }

    /// Whether the command has no effect besides its reply.
    pub(super) fn is_read(&self) -> bool {
        self.key_use() == KeyUse::Read
            && !matches!(
                self,
                Command::Flush { .. }
                    | Command::Select(_)
                    | Command::Watch { .. }
                    | Command::Session
            )
    }

    /// How the command uses each of its keys.
    pub(super) fn key_use(&self) -> KeyUse {
        match self {
            Command::Write { .. } | Command::Put { .. } | Command::WriteMany(_) => KeyUse::Write,
            Command::Update { .. } | Command::Many { kind: ManyKeys::Delete, .. } => KeyUse::Update,
            Command::Conditional { .. }
            | Command::Batch { .. }
            | Command::Rename { .. }
            | Command::Rewrite { .. }
            | Command::Script(_) => KeyUse::Update,
            Command::Typed { command, .. } => match &**command {
                TypedCommand::Query(_) => KeyUse::Read,
                TypedCommand::Mutate(mutate) => mutate.key_use,
            },
            _ => KeyUse::Read,
        }
    }

    pub(super) fn measure_largest_value(&self) -> usize {
        match self {
            Command::Write { value, .. } | Command::Put { value, .. } => value.len(),
            Command::Update { update, .. } => update.value.as_ref().map_or(0, Vec::len),
            Command::WriteMany(writes) => {
                writes.iter().map(|(_, value)| value.len()).max().unwrap_or_default()
            }
            Command::Typed { command, .. } => match &**command {
                TypedCommand::Mutate(mutate) => mutate.mutation.len(),
                TypedCommand::Query(_) => 0,
            },
            Command::Conditional { write, .. } => write.measure_values(),
            Command::Batch { batch, .. } => batch.encode_batch().map_or(0, |bytes| bytes.len()),
            _ => 0,
        }
    }
}
