//! Spreads the voters over the racks.

use std::collections::BTreeMap;

use coronet_probe::{Bug, seeded};

use crate::placement::table::PlacedNode;

/// The most voters of a cluster: odd, because an even number tolerates no more failures.
pub(super) fn choose_voter_count(nodes: usize) -> usize {
    match nodes {
        0..=2 => 1,
        3 | 4 => 3,
        _ => 5,
    }
}

/// Chooses the voters of a cluster of `nodes` among `candidates`, which are in order of preference.
/// Takes three instead of five if only those survive the loss of any rack.
pub fn spread_voters(mut candidates: Vec<&PlacedNode>, nodes: usize) -> Vec<&PlacedNode> {
    if seeded(Bug::VotersIgnoreRacks) {
        candidates.truncate(choose_voter_count(nodes));
        return candidates;
    }
    let mut voters: Vec<&PlacedNode> = Vec::new();
    for _ in 0..choose_voter_count(nodes) {
        let count_neighbors =
            |at: &usize| voters.iter().filter(|voter| voter.rack == candidates[*at].rack).count();
        let best = (0..candidates.len()).min_by_key(count_neighbors);
        voters.extend(best.map(|at| candidates.remove(at)));
    }
    if voters.len() > 3
        && find_critical_rack(&voters).is_some()
        && find_critical_rack(&voters[..3]).is_none()
    {
        voters.truncate(3);
    }
    voters
}

/// A rack without which the voters have no majority.
pub fn find_critical_rack<'a>(voters: &[&'a PlacedNode]) -> Option<&'a str> {
    let mut by_rack = BTreeMap::<&str, usize>::new();
    voters.iter().for_each(|voter| *by_rack.entry(&voter.rack).or_default() += 1);
    by_rack.into_iter().find(|(_, count)| count * 2 >= voters.len()).map(|(rack, _)| rack)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeId;

    #[test]
    fn voters_take_turns_by_rack() {
        for (racks, expected) in [
            ("cccaaabbb", "cabca"),
            ("aaabc", "abc"),
            ("aaaabb", "ababa"),
            ("aabc", "abc"),
            ("ab", "a"),
        ] {
            let place = |(id, rack): (u128, char)| PlacedNode {
                id: NodeId(id),
                rack: rack.into(),
                weight: 1,
            };
            let nodes: Vec<_> = (0..).zip(racks.chars()).map(place).collect();
            let voters = spread_voters(nodes.iter().collect(), nodes.len());
            assert_eq!(voters.iter().map(|it| it.rack.as_str()).collect::<String>(), expected);
        }
    }
}
