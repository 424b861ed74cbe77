//! The clocks of the nodes in `coronet status`.

use coronet_net::client::Topology;
use coronet_net::report::ClockStatus;

pub(super) fn has_wrong_clock(clocks: &ClockStatus) -> bool {
    clocks.nodes.iter().any(|clock| clock.wrong)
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
    if !clocks.confirmed {
        lines.push(
            "clocks: no majority of the nodes has confirmed the cluster time yet\n".to_owned(),
        );
    }
    lines.concat()
}
