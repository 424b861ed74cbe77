//! WATCH of one key: a linearizable read, whose context is the condition of the next transaction.

use coronet_ring::KeyspaceId;
use coronet_ring::consensus::Condition;

use crate::codec::GetReply;
use crate::{ReplyFrame, Status};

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
