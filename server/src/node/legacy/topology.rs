//! The reply to TOPOLOGY in the layout of release 57a38a05.

use coronet_net::ErrorCode;
use coronet_net::codec::TopologyReply;
use coronet_ring::{Epoch, PlacementTable};

use crate::node::{NodeEnv, ReplyAddress};

/// `table` is the one that `reply` has in encoded form.
pub(in crate::node) fn send_topology<E: NodeEnv>(
    env: &E,
    to: ReplyAddress,
    mut reply: TopologyReply,
    table: Option<&PlacementTable>,
) {
    if reply.is_standalone {
        // Clients of 57a38a05 expect this error; only those of 4d45d51d show its text.
        let text = "this node is standalone and takes the client for one of release 57a38a05: \
                    upgrade the client, or change legacy.clients on the node";
        return to.send_error(env, ErrorCode::Unsupported, text);
    }
    // An old client refuses a split table. It may then choose a node that is no replica of its key,
    // which coordinates the request all the same.
    if let Some(table) = table.filter(|table| table.splits() > 0) {
        reply.table.clear();
        table.without_splits().encode(&mut reply.table);
    }
    reply.missing.clear();
    let mut body = Vec::new();
    reply.write(&mut body);
    body.remove(1); // standalone
    body.truncate(body.len() - size_of::<u16>()); // the number of missing nodes
    let epoch = table.map_or(Epoch(0), PlacementTable::epoch);
    to.send_placement(env, epoch, |into| into.extend_from_slice(&body));
}
