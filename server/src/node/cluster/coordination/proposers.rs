//! Drives the proposers: their turns, their riders, and the notices to their forwarders.

use coronet_net::peer::PeerMessage;
use coronet_probe::{Bug, seeded};
use coronet_ring::Replication;
use coronet_ring::consensus::{Proposer, World};
use coronet_ring::coordinate::Effect;
use coronet_ring::rpc::Reply;
use coronet_ring::upgrade::ClusterVersion;

use super::Coordination;
use super::explain::ExplainedTurn;
use super::requests::{Cue, RequestInfo};
use super::turns::{Forwarder, Leaf};
use crate::node::{NodeEnv, to_micros};

impl<E: NodeEnv> Coordination<E> {
    pub(super) fn grant_turns(&mut self) {
        while let Some(id) = self.turns.pop_granted(|| to_micros(self.env.now())) {
            let effects = self.step_proposer(id, Cue::Turn);
            self.run_effects(id, effects);
        }
    }

    pub(super) fn step_proposer(&mut self, id: u64, cue: Cue) -> Vec<Effect> {
        let Some(info) = self.requests.get(id) else { return Vec::new() };
        let RequestInfo { keyspace, n, leaf: Some(leaf), .. } = *info else { return Vec::new() };
        let explained = ExplainedTurn::new(&self.env, info).map(|turn| match &cue {
            Cue::Input(input) => turn.with_input(input),
            Cue::Turn | Cue::Fate(_) => turn,
        });
        let is_in = |phase: fn(&Proposer) -> bool, all: &Self| {
            all.requests.find_proposer(id).is_some_and(phase)
        };
        let was_queued = is_in(Proposer::is_queued, self);
        let was_riding = is_in(Proposer::is_riding, self);
        if matches!(cue, Cue::Turn)
            || (seeded(Bug::RiderJoinsLate) && self.turns.list_holders().contains(&id))
        {
            self.board_riders(id, (keyspace, leaf));
        }
        let mut world = World {
            me: self.me,
            replicas: &self.replica_sets.get(leaf, Replication::new(keyspace, n)),
            topology: self.replica_sets.version(),
            cycle: self.admission.cycle(),
            now: to_micros(self.env.now()),
            random: self.env.random(),
            ballots: self.turns.ballots(&self.env),
        };
        let effects = self.requests.step_proposer(id, cue, &mut world);
        let has_replied = effects.iter().any(|effect| matches!(effect, Effect::Reply(_)));
        if !was_riding && (has_replied || is_in(Proposer::is_routing, self)) {
            self.end_turn(id, (keyspace, leaf));
        } else if !was_riding && !was_queued && is_in(Proposer::is_queued, self) {
            self.turns.join((keyspace, leaf), id);
        }
        if let Some(explained) = explained {
            explained.send_steps(&self.env, &effects);
        }
        effects
    }

    /// An explained request waits for its own turn, because it shows the steps of its rounds.
    fn board_riders(&mut self, id: u64, leaf: Leaf) {
        let now = to_micros(self.env.now());
        self.turns.take_riders(leaf, |rider| {
            self.requests.get(rider).is_some_and(|it| ExplainedTurn::new(&self.env, it).is_none())
                && self.requests.offer_ride(id, rider, now)
        });
    }

    /// Replies to the riders. Those without a result are the next in the queue.
    fn end_turn(&mut self, id: u64, leaf: Leaf) {
        let Some(proposer) = self.requests.find_proposer_mut(id) else { return };
        let (fates, succession) = proposer.take_fates();
        let mut undecided = Vec::new();
        for (rider, fate) in fates {
            let effects = self.step_proposer(rider, Cue::Fate(fate));
            self.run_effects(rider, effects);
            undecided.extend(self.requests.find_proposer(rider).map(|_| rider));
        }
        self.turns.return_to_front(leaf, &undecided);
        self.turns.leave(leaf, id, succession, (to_micros(self.env.now()), self.env.random()));
    }

    /// Lets the operations of other nodes retain their places in a long queue.
    pub(super) fn notify_forwarders(&mut self) {
        if self.replica_sets.cluster_version() < ClusterVersion::THIRD {
            return;
        }
        let now = to_micros(self.env.now());
        for (id, Forwarder { lane, node, rpc_id }) in self.turns.list_due_notices(now) {
            self.requests.find_proposer_mut(id).into_iter().for_each(|it| it.extend_wait(now));
            let response = Reply::Waiting.encode();
            self.lanes[lane].links_mut().send(node, &PeerMessage::Response { rpc_id, response });
        }
    }
}
