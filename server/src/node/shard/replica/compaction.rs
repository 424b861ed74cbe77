//! Rewrites a keyspace at an operator's command, and reports how far that has come.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use coronet_lsm::env::TaskClass;
use coronet_ring::KeyspaceId;
use coronet_ring::rpc::{ReplicaError, Reply};

use crate::node::NodeEnv;
use crate::node::shard::error::to_replica_error;
use crate::node::shard::store::OpenKeyspace;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Status {
    Running,
    Done,
    Failed(ReplicaError),
}

/// The latest command for each keyspace since the start of the node.
#[derive(Default)]
pub(super) struct Compactions(Rc<RefCell<BTreeMap<KeyspaceId, Status>>>);

impl Compactions {
    /// Does nothing while an earlier command runs.
    pub fn start<E: NodeEnv>(&self, env: &E, keyspace: &OpenKeyspace<E>) {
        let id = keyspace.id;
        if self.0.borrow_mut().insert(id, Status::Running) == Some(Status::Running) {
            return;
        }
        let (statuses, tree) = (Rc::clone(&self.0), keyspace.tree.clone());
        env.spawn(TaskClass::Background, async move {
            let status = match tree.reclaim_space().await {
                Ok(()) => Status::Done,
                Err(error) => Status::Failed(to_replica_error(&error)),
            };
            statuses.borrow_mut().insert(id, status);
        });
    }

    pub fn report<E: NodeEnv>(&self, keyspace: &OpenKeyspace<E>) -> Reply {
        let status = self.0.borrow().get(&keyspace.id).copied();
        if let Some(Status::Failed(error)) = status {
            return Reply::Refused(error);
        }
        let counters = [
            ("cores", 1),
            ("cores_running", u64::from(status == Some(Status::Running))),
            ("cores_done", u64::from(status == Some(Status::Done))),
            ("bytes_left", keyspace.tree.compaction_bytes_left()),
            ("disk_bytes", keyspace.tree.disk_bytes()),
        ];
        Reply::Counters(counters.map(|(name, value)| (name.to_owned(), value)).into())
    }
}
