//! Tells operators who votes on changes of the cluster, and what keeps the voters from deciding.

use coronet_lsm::env::Nanos;
use coronet_net::report::{Concern, Voter, VoterStatus};
use coronet_ring::NodeId;
use coronet_ring::topology::log::{Survey, VoterState};

use super::members::Members;
use crate::node::to_micros;

/// A silent leader is replaced within 12 s.
const MAX_ELECTION_MICROS: u64 = 15_000_000;

fn count_voters(survey: &Survey, states: &[VoterState]) -> u64 {
    survey.voters.values().filter(|state| states.contains(state)).count() as u64
}

/// Whether the cluster has removed or refuses this node, which then cannot judge the voters.
fn is_outside(members: &Members) -> bool {
    members.placement_view().is_rejected
        || members.topology().is_some_and(|known| known.is_removed(members.me()))
}

pub(super) fn explain_standstill(survey: &Survey, members: &Members) -> String {
    if is_outside(members) {
        return "this node takes no part in the cluster: use another node".to_owned();
    }
    if survey.has_majority {
        return "the voters are electing a leader, or cannot store their log: try again, or check \
                their disks and network"
            .to_owned();
    }
    let nodes = members.topology().map(|known| known.nodes()).unwrap_or_default();
    let advice = match nodes.into_iter().all(|node| members.is_reachable(node)) {
        true => "all nodes are up, and found a new topology log within seconds",
        false => {
            "start the nodes that are down or, if they are gone for good, run \
                  `coronet cluster refound`"
        }
    };
    let able = count_voters(survey, &[VoterState::Leader, VoterState::Up]);
    match survey.voters.len() {
        0 => format!("changes need the topology log, which no reachable node has: {advice}"),
        all => {
            format!("changes need a majority of the voters, and {able} of {all} can vote: {advice}")
        }
    }
}

pub fn check_voters(survey: &Survey, members: &Members, now: Nanos) -> Option<Concern> {
    if is_outside(members) {
        return None;
    }
    if survey.is_readmitting && survey.has_majority {
        let text = "a voter has lost its log and does not vote again yet; stop no other node";
        return Some(Concern::new("voters", text));
    }
    let is_electing = (survey.has_majority || survey.voters.is_empty())
        && to_micros(now).saturating_sub(survey.since) < MAX_ELECTION_MICROS;
    (!survey.can_decide && !is_electing)
        .then(|| Concern::new("voters", explain_standstill(survey, members)))
}

pub fn list_voter_counters(survey: &Survey) -> [(&'static str, u64); 4] {
    [
        ("voters", survey.voters.len() as u64),
        ("voters_up", count_voters(survey, &[VoterState::Leader, VoterState::Up])),
        ("can_change", survey.can_decide.into()),
        ("pending_commands", survey.pending.is_some().into()),
    ]
}

pub fn build_voter_status(survey: &Survey, members: &Members) -> VoterStatus {
    let mut status = VoterStatus::default();
    status
        .nodes
        .extend(survey.voters.iter().map(|(node, state)| describe_voter(*node, *state, members)));
    status.nodes.sort_by(|a, b| a.address.cmp(&b.address));
    status.has_majority = survey.has_majority;
    status.standstill = (!survey.can_decide).then(|| explain_standstill(survey, members));
    status.pending = survey.pending.as_ref().map(|pending| pending.description.clone());
    status.pending_epoch = survey.pending.as_ref().and_then(|pending| Some(pending.epoch?.0));
    status.is_withdrawn = survey.is_withdrawn;
    status
}

fn describe_voter(node: NodeId, state: VoterState, members: &Members) -> Voter {
    let mut voter = Voter { node: node.to_string(), ..Voter::default() };
    if let Some(member) = members.member(node) {
        let placed = members.placement_table().and_then(|table| table.node(node));
        voter.rack = placed.map_or(&member.rack, |placed| &placed.rack).clone();
        voter.address = member.client_address.clone();
    }
    voter.state = state.name().to_owned();
    voter
}
