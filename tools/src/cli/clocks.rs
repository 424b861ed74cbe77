//! The clocks of the nodes in `coronet status`.

use coronet_net::client::Topology;
use coronet_net::report::ClockStatus;

/// A wrong clock that a majority outvotes does not affect the cluster time.
pub(super) fn is_time_disputed(clocks: &ClockStatus) -> bool {
    let wrong = clocks.nodes.iter().filter(|clock| clock.wrong).count();
    wrong > 0 && 2 * wrong >= clocks.nodes.len()
}

pub(super) fn format_clocks(clocks: &ClockStatus, topology: &Topology) -> String {
    let mut lines = Vec::new();
    for clock in clocks.nodes.iter().filter(|clock| clock.wrong) {
        let node = topology.nodes.iter().find(|node| node.id.to_string() == clock.node);
        // A standalone node has no address.
        let name =
            node.filter(|node| node.address != "-").map_or(&clock.node, |node| &node.address);
        lines.push(format!("clocks: WRONG on {name}, {}; check NTP there\n", clock.describe()));
    }
    if lines.is_empty() && clocks.nodes.len() > 1 {
        let offsets = clocks.nodes.iter().map(|clock| clock.offset_seconds.abs());
        let largest = offsets.fold(0.0, f64::max);
        lines.push(format!("clocks: within {largest:.3} s of the cluster time\n"));
    }
    if is_time_disputed(clocks) {
        lines.push(
            "clocks: NO MAJORITY agrees with the cluster time; check NTP on all nodes\n".to_owned(),
        );
    } else if !clocks.confirmed {
        lines.push(
            "clocks: no majority of the nodes has confirmed the cluster time yet\n".to_owned(),
        );
    }
    lines.concat()
}

#[cfg(test)]
mod tests {
    use coronet_net::report::ClockOffset;
    use coronet_ring::NodeId;

    use super::*;
    use crate::cli::cluster::tests::build_topology;

    #[test]
    fn wrong_clock_is_named_and_disputes_the_time_unless_it_is_outvoted() {
        for (seconds, expected, is_disputed) in [
            (&[0, -1, 0][..], "within 1.000 s", false),
            (&[0, 0, -9], "WRONG on 10.0.0.3:4720, 9.0 s behind", false),
            (&[0, 9], "NO MAJORITY", true),
        ] {
            let nodes =
                (1..).zip(seconds).map(|(id, s)| ClockOffset::new(NodeId(id), s * 1_000_000));
            let clocks = ClockStatus::new(true, nodes.collect());
            assert!(format_clocks(&clocks, &build_topology()).contains(expected), "{expected}");
            assert_eq!(is_time_disputed(&clocks), is_disputed);
        }
    }
}
