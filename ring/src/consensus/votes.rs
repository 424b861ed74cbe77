//! Counts the responses to one step, in both replica sets of a partition that moves.

use crate::NodeId;
use crate::coordinate::Effect;
use crate::quorum::{AckSummary, Peer, ReplicaSet, saturate_to_u8};
use crate::rpc::step::Promise;
use crate::rpc::{Call, CoordinationError, ReplicaError};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Vote {
    Unasked,
    Pending,
    Promised(Promise),
    Stored,
    /// The replica has promised a higher ballot.
    Outbid,
    Refused(ReplicaError),
    /// The replica may or may not have taken the step.
    Lost,
}

impl Vote {
    pub(super) fn is_granted(&self) -> bool {
        matches!(self, Vote::Promised(_) | Vote::Stored)
    }

    pub(super) fn is_hopeful(&self) -> bool {
        self.is_granted() || *self == Vote::Pending
    }

    pub(super) fn promise(&self) -> Option<&Promise> {
        if let Vote::Promised(promise) = self { Some(promise) } else { None }
    }
}

struct Voter {
    peer: Peer,
    /// Whether the node is in the serving set, and in the second one.
    sets: [bool; 2],
    vote: Vote,
    /// The others were a majority before this vote.
    is_spare: bool,
}

pub(super) struct Votes(Vec<Voter>);

impl Votes {
    pub(super) fn new(set: &ReplicaSet) -> Self {
        let serving = set.replicas.iter().map(|peer| (*peer, [true, set.is_moving(peer.node)]));
        let all = serving.chain(set.list_moving_only().map(|moving| (moving.peer, [false, true])));
        let to_voter = |(peer, sets)| Voter { peer, sets, vote: Vote::Unasked, is_spare: false };
        Votes(all.map(to_voter).collect())
    }

    /// Begins a step.
    pub(super) fn ask_all(&mut self, request: &Call, effects: &mut Vec<Effect>) {
        for voter in self.0.iter_mut().filter(|voter| voter.peer.alive) {
            voter.vote = Vote::Pending;
            effects.push(Effect::Send { to: voter.peer.node, request: request.clone() });
        }
    }

    /// Sends a request whose responses do not matter.
    pub(super) fn tell_all(&self, request: &Call, effects: &mut Vec<Effect>) {
        let reachable = self.0.iter().filter(|voter| voter.peer.alive);
        effects.extend(
            reachable.map(|it| Effect::Send { to: it.peer.node, request: request.clone() }),
        );
    }

    /// Adds the first reachable replicas, which are the fastest, until a majority has been asked.
    pub(super) fn ask_fastest(&mut self, request: &Call, effects: &mut Vec<Effect>) {
        for at in 0..self.0.len() {
            let is_needed = !self.has_majority(|vote| *vote != Vote::Unasked);
            let voter = &mut self.0[at];
            if is_needed && voter.peer.alive && voter.vote == Vote::Unasked {
                voter.vote = Vote::Pending;
                effects.push(Effect::Send { to: voter.peer.node, request: request.clone() });
            }
        }
    }

    /// Adds all reachable replicas to the step.
    pub(super) fn ask_rest(&mut self, request: &Call, effects: &mut Vec<Effect>) {
        for voter in self.0.iter_mut().filter(|it| it.peer.alive && it.vote == Vote::Unasked) {
            voter.vote = Vote::Pending;
            effects.push(Effect::Send { to: voter.peer.node, request: request.clone() });
        }
    }

    /// Begins a step with the majority that has granted the last one first.
    pub(super) fn ask_granted(&mut self, request: &Call, effects: &mut Vec<Effect>) {
        for voter in &mut self.0 {
            if std::mem::replace(&mut voter.vote, Vote::Unasked).is_granted() && !voter.is_spare {
                voter.vote = Vote::Pending;
                effects.push(Effect::Send { to: voter.peer.node, request: request.clone() });
            }
        }
    }

    /// Begins a step with one replica.
    pub(super) fn ask_only(&mut self, node: NodeId, request: Call, effects: &mut Vec<Effect>) {
        for voter in &mut self.0 {
            voter.vote = if voter.peer.node == node { Vote::Pending } else { Vote::Unasked };
        }
        effects.push(Effect::Send { to: node, request });
    }

    /// Begins a step with these replicas, if the other reachable ones are no majority.
    pub(super) fn ask_if_needed(
        &mut self,
        is_chosen: impl Fn(NodeId) -> bool,
        request: &Call,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let is_asked = |peer: &Peer| peer.alive && is_chosen(peer.node);
        let is_other = |voter: &Voter| voter.peer.alive && !is_asked(&voter.peer);
        if !self.0.iter().any(|it| is_asked(&it.peer))
            || self.find_missing_voters(is_other).is_none()
        {
            return false;
        }
        for voter in &mut self.0 {
            voter.vote = Vote::Unasked;
            if is_asked(&voter.peer) {
                voter.vote = Vote::Pending;
                effects.push(Effect::Send { to: voter.peer.node, request: request.clone() });
            }
        }
        true
    }

    /// If a majority of the promises is alike, disregards the others, as if they were lost.
    pub(super) fn retain_alike(&mut self, is_alike: impl Fn(&Promise, &Promise) -> bool) {
        let is_like =
            |model: &Promise, vote: &Vote| vote.promise().is_some_and(|it| is_alike(it, model));
        let has_majority = |model: &&Promise| self.has_majority(|vote| is_like(model, vote));
        let Some(model) = self.iter().filter_map(Vote::promise).find(has_majority) else { return };
        let retained: Vec<bool> = self.iter().map(|vote| is_like(model, vote)).collect();
        for (voter, _) in self.0.iter_mut().zip(retained).filter(|(_, is_retained)| !is_retained) {
            voter.vote = Vote::Unasked;
        }
    }

    /// A replica whose link is lost may return without its disk, so its vote ends, too.
    pub(super) fn record(&mut self, from: NodeId, vote: Vote) {
        let had_majority = self.has_majority(Vote::is_granted);
        if let Some(voter) = self.0.iter_mut().find(|voter| voter.peer.node == from)
            && (voter.vote == Vote::Pending || (voter.vote.is_granted() && vote == Vote::Lost))
        {
            voter.is_spare = had_majority && vote.is_granted();
            voter.vote = vote;
        }
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &Vote> + Clone {
        self.0.iter().map(|voter| &voter.vote)
    }

    pub(super) fn find_promise(&self, node: NodeId) -> Option<&Promise> {
        self.0.iter().find(|voter| voter.peer.node == node)?.vote.promise()
    }

    pub(super) fn has_pending(&self) -> bool {
        self.iter().any(|vote| *vote == Vote::Pending)
    }

    pub(super) fn is_pending(&self, node: NodeId) -> bool {
        self.0.iter().any(|voter| voter.peer.node == node && voter.vote == Vote::Pending)
    }

    /// Whether all reachable replicas have granted the step, or still may.
    pub(super) fn is_hopeful_of_all(&self, set: &ReplicaSet) -> bool {
        let is_hopeful =
            |node| self.0.iter().any(|it| it.peer.node == node && it.vote.is_hopeful());
        let peers = set.replicas.iter().chain(set.moving.iter().map(|moving| &moving.peer));
        peers.filter(|peer| peer.alive).all(|peer| is_hopeful(peer.node))
    }

    /// Whether the first majority leaves out a replica that has responded, or could.
    pub(super) fn has_spare(&self) -> bool {
        let is_left_out = |voter: &Voter| voter.peer.alive && voter.vote == Vote::Unasked;
        self.has_pending() || self.0.iter().any(|voter| voter.is_spare || is_left_out(voter))
    }

    /// Whether so many nodes of each set, and so many racks, have stored the last step.
    pub(super) fn is_stored_on(&self, nodes: u8, racks: u8) -> bool {
        let has_nodes = |set: usize| {
            let voters = self.0.iter().filter(|voter| voter.sets[set]);
            let stored = voters.clone().filter(|voter| voter.vote == Vote::Stored).count();
            stored >= voters.count().min(nodes.into())
        };
        has_nodes(0) && has_nodes(1) && self.summarize().racks >= racks
    }

    pub(super) fn has_full_disk(&self) -> bool {
        self.iter().any(|vote| *vote == Vote::Refused(ReplicaError::DiskFull))
    }

    pub(super) fn can_have_stored(&self) -> bool {
        self.iter().any(|vote| vote.is_hopeful() || *vote == Vote::Lost)
    }

    pub(super) fn has_majority(&self, counts: impl Fn(&Vote) -> bool) -> bool {
        self.find_shortage(counts).is_none()
    }

    /// The counted and the required votes of a set without a majority.
    fn find_shortage(&self, counts: impl Fn(&Vote) -> bool) -> Option<(u8, u8)> {
        self.find_missing_voters(|voter| counts(&voter.vote))
    }

    fn find_missing_voters(&self, counts: impl Fn(&Voter) -> bool) -> Option<(u8, u8)> {
        let mut tallies = [(0, 0); 2];
        for voter in &self.0 {
            let is_counted = counts(voter);
            for ((counted, size), is_member) in tallies.iter_mut().zip(voter.sets) {
                *counted += usize::from(is_member && is_counted);
                *size += usize::from(is_member);
            }
        }
        tallies.into_iter().enumerate().find_map(|(set, (counted, size))| {
            let is_short = (set == 0 || size > 0) && counted <= size / 2;
            is_short.then(|| (saturate_to_u8(counted), saturate_to_u8(size / 2 + 1)))
        })
    }

    /// Why the step has failed. With a majority, it has needed all replicas.
    pub(super) fn to_error(&self) -> CoordinationError {
        // Clients give up at a full disk, but another coordinator may reach enough other replicas.
        let is_cut_off = !self.has_majority(Vote::is_hopeful)
            && self.has_majority(|it| it.is_hopeful() || matches!(it, Vote::Unasked | Vote::Lost));
        if !is_cut_off && self.has_full_disk() {
            return CoordinationError::Refused(ReplicaError::DiskFull);
        }
        let shortage =
            self.find_shortage(Vote::is_hopeful).or_else(|| self.find_shortage(Vote::is_granted));
        let of_all = || (self.summarize().acknowledgments, saturate_to_u8(self.0.len()));
        let (alive, required) = shortage.unwrap_or_else(of_all);
        CoordinationError::Unavailable { alive, required }
    }

    /// During a move, of the set with fewer votes.
    pub(super) fn summarize(&self) -> AckSummary {
        self.summarize_where(Vote::is_granted)
    }

    pub(super) fn summarize_where(&self, counts: impl Fn(&Vote) -> bool) -> AckSummary {
        let count = |set: usize| {
            let granted = self.0.iter().filter(|voter| voter.sets[set] && counts(&voter.vote));
            AckSummary::count(granted.map(|voter| (voter.peer, false)))
        };
        let serving = count(0);
        let moving = self.0.iter().any(|voter| voter.sets[1]).then(|| count(1));
        moving.filter(|it| it.acknowledgments < serving.acknowledgments).unwrap_or(serving)
    }

    pub(super) fn list_missing(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|voter| !voter.vote.is_granted()).map(|voter| voter.peer.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_is_reported_only_if_no_coordinator_has_a_majority() {
        let full = || Vote::Refused(ReplicaError::DiskFull);
        for (third, error) in [
            (Vote::Unasked, CoordinationError::Unavailable { alive: 1, required: 2 }),
            (full(), CoordinationError::Refused(ReplicaError::DiskFull)),
        ] {
            let peer = Peer { node: NodeId(1), rack: 0, alive: true };
            let to_voter = |vote| Voter { peer, sets: [true, false], vote, is_spare: false };
            assert_eq!(Votes([full(), Vote::Stored, third].map(to_voter).into()).to_error(), error);
        }
    }
}
