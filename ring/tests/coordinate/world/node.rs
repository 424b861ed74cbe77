//! A replica in memory.

use super::*;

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

    pub fn handle_request(
        &mut self,
        me: NodeId,
        key: &[u8],
        request: ReplicaRequest,
    ) -> Vec<ReplicaResponse> {
        match request {
            ReplicaRequest::Apply { write, hint_for, .. } => {
                self.apply_write(me, key, &write, hint_for)
            }
            ReplicaRequest::Merge { object, hint_for, .. } => {
                self.merge_object(key, &object);
                self.store_hint(key, hint_for);
                vec![ReplicaResponse::Stored]
            }
            ReplicaRequest::Read { max_inline_bytes } => vec![match self.store.get(key) {
                Some(copy) if copy.len() > max_inline_bytes as usize => {
                    ReplicaResponse::Digest(hash_object(copy))
                }
                copy => ReplicaResponse::Copy(copy.cloned()),
            }],
            ReplicaRequest::List { prefix, after, limit } => {
                vec![self.list_keys(&prefix, after, limit)]
            }
            ReplicaRequest::SumLeaves { .. }
            | ReplicaRequest::Fetch
            | ReplicaRequest::TakeOver { .. }
            | ReplicaRequest::ReadFeed(_)
            | ReplicaRequest::MergeDelta { .. }
            | ReplicaRequest::Relay(_)
            | ReplicaRequest::ListForgotten { .. }
            | ReplicaRequest::DropGhosts { .. }
            | ReplicaRequest::ListGarbage { .. }
            | ReplicaRequest::RecountLeaves
            | ReplicaRequest::ListLeaves { .. } => {
                vec![ReplicaResponse::Refused(ReplicaError::Invalid)]
            }
        }
    }

    fn apply_write(
        &mut self,
        me: NodeId,
        key: &[u8],
        write: &ClientWrite,
        hint_for: Option<NodeId>,
    ) -> Vec<ReplicaResponse> {
        let hash = coronet_ring::key_hash(key);
        let context = match write.context.is_empty() {
            true => None,
            false => match CausalContext::decode(&write.context, hash, SECRET) {
                Ok(context) => Some(context),
                Err(_) => return vec![ReplicaResponse::Refused(ReplicaError::BadContext)],
            },
        };
        let change = Change {
            value: write.value.as_deref(),
            context: context.as_ref(),
            replace: write.replace,
            token: write.token.as_ref(),
            ..Change::default()
        };
        let last_dot = Dot { actor: Actor(me.0 as u64), counter: self.last_counter };
        let mut object = Vec::new();
        let stored = self.store.get(key).map(Vec::as_slice);
        let Ok(applied) = apply(stored, &change, last_dot, Hlc(1), &mut object) else {
            return vec![ReplicaResponse::Refused(ReplicaError::TooManySiblings)];
        };
        self.last_counter = self.last_counter.max(applied.dot.map_or(0, |dot| dot.counter));
        self.store.insert(key.to_vec(), object.clone());
        self.store_hint(key, hint_for);
        let mut context = Vec::new();
        applied.context.encode(hash, SECRET, &mut context).unwrap();
        vec![
            ReplicaResponse::Applied {
                delta: None,
                object,
                context,
                hlc: applied.hlc,
                siblings: applied.siblings as u16,
                stored: false,
            },
            ReplicaResponse::Stored,
        ]
    }

    fn store_hint(&mut self, key: &[u8], hint_for: Option<NodeId>) {
        if let (Some(target), Some(object)) = (hint_for, self.store.get(key)) {
            let hint = (key.to_vec(), object.clone());
            self.hints.entry(target).or_default().push(hint);
        }
    }

    fn list_keys(&self, prefix: &[u8], after: Option<Vec<u8>>, limit: u32) -> ReplicaResponse {
        let mut rest = self
            .store
            .iter()
            .filter(|(key, _)| key.starts_with(prefix) && Some(*key) > after.as_ref());
        let entries = rest.by_ref().take(limit as usize).map(|(key, object)| KeySummary {
            key: key.clone(),
            object: summarize(&ObjectRef::decode(object).unwrap()).unwrap(),
        });
        let entries = entries.collect();
        ReplicaResponse::Keys { entries, complete: rest.next().is_none() }
    }
}
