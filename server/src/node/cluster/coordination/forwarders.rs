//! The nodes that wait for the operations that they have forwarded to this leader.
//!
//! A leader at work sends them *notices*, so they retain their places in a long queue. Without
//! notices it returns their operations as "busy" before they would give up on it. No operation has
//! a timer for this: in a long queue, each look at one misses the CPU's cache.

use std::collections::BTreeMap;

use coronet_ring::consensus::QUEUE_TIMEOUT;
use coronet_ring::{Micros, NodeId};

use crate::node::cluster::peers::LaneId;

/// An operation gets its first notice within two intervals.
const NOTICE_INTERVAL: Micros = 125_000;
const MAX_UNQUEUED: usize = 1024;

#[derive(Clone, Copy)]
pub struct Forwarder {
    pub lane: LaneId,
    pub node: NodeId,
    pub rpc_id: u64,
}

#[derive(Default)]
pub(super) struct Forwarders {
    /// By the id of the request, which is also the order of the times of arrival.
    waiting: BTreeMap<u64, (Forwarder, Micros)>,
    last_notices: Micros,
}

impl Forwarders {
    pub(super) fn add(&mut self, id: u64, forwarder: Forwarder, now: Micros) {
        self.waiting.insert(id, (forwarder, now));
    }

    /// Whether a further operation may go to a data core, which cannot refuse it in time.
    pub(super) fn has_room(&self) -> bool {
        self.waiting.len() < MAX_UNQUEUED
    }

    pub(super) fn take(&mut self, id: u64) -> Option<Forwarder> {
        self.waiting.remove(&id).map(|(forwarder, _)| forwarder)
    }

    /// Returns the node's requests. After a restart it would take their responses for those to others.
    pub(super) fn drop_node(&mut self, node: NodeId) -> Vec<u64> {
        let dropped = self.waiting.extract_if(.., |_, (forwarder, _)| forwarder.node == node);
        dropped.map(|(id, _)| id).collect()
    }

    /// The caller must send each of them a notice.
    pub(super) fn take_due_notices(&mut self, now: Micros) -> Vec<Forwarder> {
        if now < self.last_notices + NOTICE_INTERVAL {
            return Vec::new();
        }
        self.last_notices = now;
        self.list_older(NOTICE_INTERVAL, now).map(|(_, forwarder)| forwarder).collect()
    }

    /// The requests that must not wait any longer for their turn.
    pub(super) fn list_overdue(&self, now: Micros) -> Vec<u64> {
        if now < self.last_notices + QUEUE_TIMEOUT {
            return Vec::new();
        }
        self.list_older(QUEUE_TIMEOUT, now).map(|(id, _)| id).collect()
    }

    fn list_older(&self, age: Micros, now: Micros) -> impl Iterator<Item = (u64, Forwarder)> {
        let older = self.waiting.iter().take_while(move |(_, (_, arrival))| arrival + age <= now);
        older.map(|(id, (forwarder, _))| (*id, *forwarder))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Request `id` comes from node `id` after `id` times 100 ms.
    fn add_requests(count: u16) -> Forwarders {
        let mut forwarders = Forwarders::default();
        for number in 1..=count {
            let (node, rpc_id) = (NodeId(number.into()), number.into());
            let forwarder = Forwarder { lane: LaneId::FIRST, node, rpc_id };
            forwarders.add(rpc_id, forwarder, rpc_id * 100_000);
        }
        forwarders
    }

    #[test]
    fn only_requests_that_have_waited_get_a_notice_and_one_per_interval() {
        let mut forwarders = add_requests(3);
        let counts = [300_000, 424_999, 425_000].map(|now| forwarders.take_due_notices(now).len());
        assert_eq!(counts, [1, 0, 3]);
    }

    #[test]
    fn requests_are_overdue_only_while_no_notices_are_sent() {
        let mut forwarders = add_requests(9);
        assert!(forwarders.list_overdue(499_999).is_empty());
        assert_eq!(forwarders.list_overdue(600_000), [1, 2]);
        forwarders.take_due_notices(600_000);
        assert!(forwarders.list_overdue(999_999).is_empty());
        assert_eq!(forwarders.drop_node(NodeId(2)), [2]);
        assert!(forwarders.take(2).is_none() && forwarders.take(3).is_some());
        assert_eq!(forwarders.list_overdue(1_000_000), [1, 4, 5, 6]);
    }
}
