//! A replica in memory.

use super::*;
use coronet_ring::rpc::listing::{Chunk, PartitionKeys};
use coronet_ring::rpc::{AppliedWrite, MAX_MONOTONIC_INLINE_BYTES};

/// A key and its encoded object.
type Hint = (Vec<u8>, Vec<u8>);

#[derive(Default)]
pub struct Node {
    pub is_down: bool,
    /// Whether the coordinator knows that the node is down.
    pub is_down_known: bool,
    pub store: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Hints stored on this node, by target.
    pub hints: BTreeMap<NodeId, Vec<Hint>>,
    last_counter: u64,
}

impl Node {
    pub fn merge_object(&mut self, key: &[u8], object: &[u8]) {
        let mut bytes = Vec::new();
        let merged = merge(self.store.get(key).map(Vec::as_slice), object, &mut bytes).unwrap();
        if merged != MergeOutcome::Unchanged {
            self.store.insert(key.to_vec(), bytes);
        }
    }

    pub fn handle_request(&mut self, me: NodeId, key: &[u8], request: Call) -> Vec<Reply> {
        match request {
            Call::Apply { write, hint_for, .. } => self.apply_write(me, key, &write, hint_for),
            Call::Merge { object, hint_for, .. } => {
                self.merge_object(key, &object);
                self.store_hint(key, hint_for);
                vec![Reply::Stored]
            }
            Call::MonotonicRead { is_whole } => {
                let max_inline_bytes = if is_whole { u32::MAX } else { MAX_MONOTONIC_INLINE_BYTES };
                self.handle_request(me, key, Call::Read { max_inline_bytes })
            }
            Call::Read { max_inline_bytes } => vec![match self.store.get(key) {
                Some(copy) if copy.len() > max_inline_bytes as usize => {
                    Reply::Digest(hash_object(copy))
                }
                copy => Reply::Copy(copy.cloned()),
            }],
            Call::List { prefix, after, limit } => {
                vec![self.list_keys(&prefix, after, limit.keys)]
            }
            _ => vec![Reply::Refused(ReplicaError::Invalid)],
        }
    }

    fn apply_write(
        &mut self,
        me: NodeId,
        key: &[u8],
        write: &ClientWrite,
        hint_for: Option<NodeId>,
    ) -> Vec<Reply> {
        let hash = coronet_ring::key_hash(key);
        let context = match write.context.is_empty() {
            true => None,
            false => match CausalContext::decode(&write.context, hash, SECRET) {
                Ok(context) => Some(context),
                Err(_) => return vec![Reply::Refused(ReplicaError::BadContext)],
            },
        };
        let change = Change {
            value: write.value.as_deref(),
            context: context.as_ref(),
            token: write.token.as_ref(),
            ..Change::default().with_replace(write.rules.replace)
        };
        let last_dot = Dot { actor: Actor(me.0 as u64), counter: self.last_counter };
        let mut object = Vec::new();
        let stored = self.store.get(key).map(Vec::as_slice);
        let Ok(applied) = apply(stored, &change, last_dot, Hlc(1), &mut object) else {
            return vec![Reply::Refused(ReplicaError::TooManySiblings)];
        };
        self.last_counter = self.last_counter.max(applied.dot.map_or(0, |dot| dot.counter));
        self.store.insert(key.to_vec(), object.clone());
        self.store_hint(key, hint_for);
        let mut context = Vec::new();
        applied.context.encode(hash, SECRET, &mut context).unwrap();
        let write = AppliedWrite::new(object, None, &context, applied.hlc, applied.siblings as u16);
        vec![Reply::Applied { write, is_stored: false }, Reply::Stored]
    }

    fn store_hint(&mut self, key: &[u8], hint_for: Option<NodeId>) {
        if let (Some(target), Some(object)) = (hint_for, self.store.get(key)) {
            let hint = (key.to_vec(), object.clone());
            self.hints.entry(target).or_default().push(hint);
        }
    }

    fn list_keys(&self, prefix: &[u8], after: Option<Vec<u8>>, limit: u16) -> Reply {
        let mut rest = self
            .store
            .iter()
            .filter(|(key, _)| key.starts_with(prefix) && Some(*key) > after.as_ref());
        let entries = rest.by_ref().take(limit as usize).map(|(key, object)| KeySummary {
            key: key.clone(),
            object: summarize(&ObjectRef::decode(object).unwrap(), 0).unwrap(),
        });
        let entries = entries.collect();
        Reply::Keys(Chunk {
            requested: PartitionKeys { entries, is_complete: rest.next().is_none() },
            ahead: Vec::new(),
        })
    }
}
