//! Chooses the leader of an operation, and forwards it there.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{FORWARD_TIMEOUT, Phase, Proposer, QUEUE_TIMEOUT};
use crate::consensus::ballots::MAX_CONGESTION_TIME;
use crate::consensus::round::World;
use crate::coordinate::Effect;
use crate::leaves::leaf_of;
use crate::rpc::operation::Verdict;
use crate::rpc::{Call, CoordinationError, ReplicaError, Reply};
use crate::{Micros, NodeId, key_hash};

impl Proposer {
    pub(super) fn choose_leader(&mut self, world: &mut World<'_>, effects: &mut Vec<Effect>) {
        let alive = world.replicas.replicas.iter().filter(|peer| peer.alive).map(|peer| peer.node);
        let leaders = alive.filter(|node| !self.passed_leaders.contains(node));
        let leader = find_leader(&self.task.key, leaders.clone());
        let is_last = leaders.count() == 1;
        let latest_start = world.now.midpoint(self.deadline);
        (self.queued_at, self.latest_start) = (world.now, latest_start);
        (self.phase, self.wakes_at) = match leader {
            _ if world.now >= self.deadline => return self.give_up(world, effects),
            _ if self.is_inbound => (Phase::Queued, latest_start),
            None => return self.give_up(world, effects),
            Some(leader) if leader == world.me => (Phase::Queued, latest_start),
            Some(to) => {
                self.basis = (world.topology, world.cycle);
                (self.forwarded_at, self.silent_since) = (world.now, world.now);
                world.ballots.record_forward(self.task.operation.estimate_bytes(), world.now);
                let request = Call::Forward(Arc::clone(&self.task.operation));
                effects.push(Effect::Send { to, request });
                let until = if is_last { self.deadline } else { world.now + self.forward_timeout };
                (Phase::Forwarded(to), until)
            }
        };
    }

    /// Whether a leader may be silent only because the request still waits for the link. Another leader
    /// would do the same work again, and its refusal would leave a write in doubt.
    pub(super) fn can_be_behind_large_rounds(&self, leader: NodeId, world: &World<'_>) -> bool {
        let is_congested = world.ballots.can_delay_forwards(world.now)
            && world.now < self.silent_since + FORWARD_TIMEOUT + MAX_CONGESTION_TIME;
        (is_congested || world.ballots.has_backlog(world.now))
            && world.replicas.replicas.iter().any(|peer| peer.node == leader && peer.alive)
    }

    pub(super) fn on_leader_reply(
        &mut self,
        leader: NodeId,
        reply: Option<Reply>,
        world: &mut World<'_>,
        effects: &mut Vec<Effect>,
    ) {
        match reply {
            Some(Reply::Verdict { verdict, acks })
                if let Some(verdict) = Verdict::decode(&verdict) =>
            {
                return self.reply(verdict.into_outcome(acks), effects);
            }
            Some(Reply::Refused(error)) if error.is_final() => {
                return self.reply(self.to_failure(error, world), effects);
            }
            Some(Reply::Refused(ReplicaError::NotReplica)) => {}
            Some(Reply::Refused(error)) => {
                self.error = Some(CoordinationError::Refused(error));
                if error == ReplicaError::Busy {
                    return self.on_busy_leader(world, effects);
                }
            }
            _ => self.record_lost_attempt(),
        }
        self.passed_leaders.push(leader);
        self.choose_leader(world, effects);
    }

    /// An overloaded leader refuses at once, or after a long wait, and must not get the work again.
    /// In between, it has been stuck for a moment.
    fn on_busy_leader(&mut self, world: &World<'_>, effects: &mut Vec<Effect>) {
        let was_stuck = world.now >= self.forwarded_at + QUEUE_TIMEOUT / 2
            && self.has_half_of_its_time(world.now);
        match was_stuck {
            true => self.pause(Phase::Routing, world, effects),
            false => self.give_up(world, effects),
        }
    }

    /// With less, an attempt that takes as long as the last one would end in doubt.
    fn has_half_of_its_time(&self, now: Micros) -> bool {
        now < self.started_at.unwrap_or(0).midpoint(self.deadline)
    }
}

/// The one of these replicas that orders the requests of a key, for all nodes that reach the same.
pub fn find_leader(key: &[u8], replicas: impl Iterator<Item = NodeId>) -> Option<NodeId> {
    let seed = leaf_of(key_hash(key)).into();
    replicas.max_by_key(|node| xxh3_64_with_seed(&node.0.to_le_bytes(), seed))
}
