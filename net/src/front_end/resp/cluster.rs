//! CLUSTER: shows the serving nodes as primaries with equal shares of the slots.
//!
//! The slots only spread the requests of clients. Any node serves any key, so nodes need not agree.

use super::command::Arguments;
use super::reply::Encoder;
use super::view::{Endpoint, FindView, Topic};

const SLOTS: usize = 16_384;

/// A node with its first and its last slot.
type Share<'a> = (&'a Endpoint, [i64; 2]);

pub(super) fn write_reply(args: Arguments<'_>, find_view: FindView<'_>, encoder: &mut Encoder<'_>) {
    let view = find_view(Topic::Nodes);
    let Some((me, nodes)) = view.as_ref().and_then(|it| Some((&it.me, it.serving.as_ref()?)))
    else {
        // Libraries choose their mode by the words of Redis.
        return encoder.write_error("ERR unknown command 'CLUSTER': resp.discovery is off");
    };
    let find_start = |index: usize| (index * SLOTS / nodes.len()) as i64;
    let to_share = |(index, node)| (node, [find_start(index), find_start(index + 1) - 1]);
    let shares: Vec<_> = nodes.iter().enumerate().map(to_share).collect();
    match (args.read_keyword(1).as_str(), args.len()) {
        ("SLOTS" | "SHARDS" | "NODES", 2) if nodes.is_empty() => encoder.write_error(
            "CLUSTERDOWN this node is starting or cut off, and knows none that serves: ask another",
        ),
        ("SLOTS", 2) => write_slots(&shares, encoder),
        ("SHARDS", 2) => write_shards(&shares, encoder),
        ("NODES", 2) => encoder.write_bulk(format_nodes(me, &shares).as_bytes()),
        ("INFO", 2) => encoder.write_bulk(format_state(me, nodes).as_bytes()),
        ("MYID" | "MYSHARDID", 2) => encoder.write_bulk(format_id(me).as_bytes()),
        ("REPLICAS" | "SLAVES", 3) => encoder.write_array(0),
        ("KEYSLOT", 3) => encoder.write_integer(compute_slot(args.get(2)) as i64),
        _ => encoder.write_error("UNSUPPORTED ERR this form of CLUSTER is not supported: use SLOTS, SHARDS, NODES, INFO, MYID or KEYSLOT"),
    }
}

/// Ids of Redis have 40 digits.
fn format_id(endpoint: &Endpoint) -> String {
    format!("{}00000000", endpoint.node)
}

fn write_slots(shares: &[Share<'_>], encoder: &mut Encoder<'_>) {
    encoder.write_array(shares.len());
    for (node, slots) in shares {
        encoder.write_array(3);
        slots.iter().for_each(|slot| encoder.write_integer(*slot));
        encoder.write_array(4);
        encoder.write_bulk(node.address.host.as_bytes());
        encoder.write_integer(node.address.port.into());
        encoder.write_bulk(format_id(node).as_bytes());
        encoder.write_map(0);
    }
}

fn write_shards(shares: &[Share<'_>], encoder: &mut Encoder<'_>) {
    encoder.write_array(shares.len());
    for (node, slots) in shares {
        encoder.write_map(2);
        encoder.write_bulk(b"slots");
        encoder.write_array(2);
        slots.iter().for_each(|slot| encoder.write_integer(*slot));
        encoder.write_bulk(b"nodes");
        encoder.write_array(1);
        encoder.write_map(7);
        let (id, host) = (format_id(node), &node.address.host[..]);
        let texts = [
            ["id", &id],
            ["ip", host],
            ["endpoint", host],
            ["role", "master"],
            ["health", "online"],
        ];
        texts.iter().flatten().for_each(|text| encoder.write_bulk(text.as_bytes()));
        for (name, number) in [("port", node.address.port), ("replication-offset", 0)] {
            encoder.write_bulk(name.as_bytes());
            encoder.write_integer(number.into());
        }
    }
}

/// Clients expect a line for the node that they have asked, even if it has no share.
fn format_nodes(me: &Endpoint, shares: &[Share<'_>]) -> String {
    let format_line = |node: &Endpoint, slots: &str| {
        let flags = if node == me { "myself,master" } else { "master" };
        let (id, host, port) = (format_id(node), &node.address.host, node.address.port);
        format!("{id} {host}:{port}@0 {flags} - 0 0 0 connected{slots}\n")
    };
    let idle = shares.iter().all(|(node, _)| *node != me).then(|| format_line(me, ""));
    let lines =
        shares.iter().map(|(node, [first, last])| format_line(node, &format!(" {first}-{last}")));
    lines.chain(idle).collect()
}

fn format_state(me: &Endpoint, nodes: &[Endpoint]) -> String {
    let (state, slots) = if nodes.is_empty() { ("fail", 0) } else { ("ok", SLOTS) };
    let known = nodes.len() + usize::from(!nodes.contains(me));
    format!(
        "cluster_state:{state}\r\ncluster_slots_assigned:{slots}\r\ncluster_slots_ok:{slots}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:0\r\ncluster_known_nodes:{known}\r\n\
         cluster_size:{}\r\n",
        nodes.len()
    )
}

/// CRC-16/XMODEM of the key, or of its tag in braces.
fn compute_slot(key: &[u8]) -> usize {
    let rest = key.splitn(2, |byte| *byte == b'{').nth(1).unwrap_or_default();
    let end = rest.iter().position(|byte| *byte == b'}').filter(|end| *end > 0);
    let mut crc = 0_u16;
    for byte in end.map_or(key, |end| &rest[..end]) {
        crc ^= u16::from(*byte) << 8;
        for _ in 0..8 {
            crc = (crc << 1) ^ ((crc >> 15) * 0x1021);
        }
    }
    usize::from(crc) % SLOTS
}
