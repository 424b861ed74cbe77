//! WATCH of one key: a linearizable read, whose context is the condition of the next transaction.
//!
//! A mutation is a write even if it changes nothing. So the watching connection leaves those out.

use coronet_ring::KeyspaceId;
use coronet_ring::consensus::Condition;
use coronet_wire::codec::GetReply;
use coronet_wire::{Mutation, MutationOp, ReplyFrame, Status, TypedValue};

use super::atomic::start_draft;

#[derive(Debug, Default)]
pub(super) enum Watch {
    #[default]
    None,
    Key(Box<WatchedKey>),
    /// A pipeline does not wait for the error of WATCH, so the next EXEC fails, too.
    Failed,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WatchedKey {
    pub(super) keyspace: KeyspaceId,
    pub(super) key: Vec<u8>,
    pub(super) condition: Condition<'static>,
    pub(super) context: Vec<u8>,
}

impl Watch {
    /// Whether the mutation concerns the watched key, and may lack an [effect](has_effect).
    pub(super) fn needs_probe(&self, keyspace: KeyspaceId, key: &[u8], mutation: &[u8]) -> bool {
        matches!(self, Watch::Key(watched) if watched.keyspace == keyspace && watched.key == key)
            && Mutation::decode(mutation)
                .is_ok_and(|it| it.is_removal() || matches!(it.op, MutationOp::Add(_)))
    }

    pub(super) fn record_read(&mut self, keyspace: KeyspaceId, key: &[u8], reply: &ReplyFrame<'_>) {
        let is_error = matches!(reply.header.status, Status::Error(_));
        match (&*self, GetReply::decode(reply.body).ok().filter(|_| !is_error)) {
            (Watch::None, Some(found)) => {
                let condition =
                    if found.is_empty() { Condition::Absent } else { Condition::Unchanged };
                let (key, context) = (key.to_vec(), found.context().to_vec());
                *self = Watch::Key(Box::new(WatchedKey { keyspace, key, condition, context }));
            }
            (Watch::Key(first), _) if first.keyspace == keyspace && first.key == key => {}
            _ => *self = Watch::Failed,
        }
    }
}

/// False if the reply to a read shows that SADD, SREM or HDEL would change nothing.
pub(super) fn has_effect(mutation: &[u8], read: &ReplyFrame<'_>) -> bool {
    let is_error = matches!(read.header.status, Status::Error(_));
    let found = GetReply::decode(read.body).ok().filter(|found| !is_error && found.len() <= 1);
    let (Some(found), Ok(mutation)) = (found, Mutation::decode(mutation)) else { return true };
    match (&mutation.op, start_draft(&found).value()) {
        (_, None) => !mutation.is_removal(),
        (MutationOp::Add(names), Some(TypedValue::Set(set))) => {
            !names.iter().all(|it| set.contains(it))
        }
        (MutationOp::Remove(names), Some(TypedValue::Set(set))) => {
            names.iter().any(|it| set.contains(it))
        }
        (MutationOp::RemoveFields(names), Some(TypedValue::Map(map))) => {
            names.iter().any(|it| map.contains_key(it))
        }
        _ => true,
    }
}
