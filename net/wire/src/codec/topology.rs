//! TOPOLOGY: nodes and placement table of the cluster, so that clients can route requests.

use coronet_model::NodeId;
use coronet_model::bytes::Reader;

use super::{DecodeError, expect_end, read_u16_bytes, write_u16_bytes};

/// A member of the cluster, as seen by the node that replied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopologyNode {
    /// Identity of the node; survives a change of address.
    pub id: NodeId,
    /// Whether the replying node can reach this member.
    pub alive: bool,
    /// Counts data cores only.
    pub cores: u16,
    /// Address for clients, `host:port`.
    pub address: String,
    /// Failure domain: replicas of a partition are spread over racks.
    pub rack: String,
}

/// The body of a TOPOLOGY reply: replicas u8; standalone u8; nodes u16, each id u128, alive u8,
/// cores u16, address and rack (u16 length, UTF-8); placement table (u32 length, bytes); missing
/// nodes u16, each an address (u16 length, UTF-8).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopologyReply {
    /// N of keyspaces that do not set their own.
    pub replicas: u8,
    /// A standalone node serves all partitions, so requests need no routing.
    pub is_standalone: bool,
    /// All known members, ordered by id.
    pub nodes: Vec<TopologyNode>,
    /// Encoded [`PlacementTable`](coronet_model::PlacementTable); empty until the cluster is
    /// founded.
    pub table: Vec<u8>,
    /// Peer addresses of the initial nodes that have not joined yet.
    pub missing: Vec<String>,
}

impl TopologyReply {
    pub fn write(&self, body: &mut Vec<u8>) {
        body.extend_from_slice(&[self.replicas, u8::from(self.is_standalone)]);
        body.extend_from_slice(&(self.nodes.len() as u16).to_le_bytes()); // at most 4096 nodes
        for node in &self.nodes {
            body.extend_from_slice(&node.id.0.to_le_bytes());
            body.push(u8::from(node.alive));
            body.extend_from_slice(&node.cores.to_le_bytes());
            write_u16_bytes(body, |body| body.extend_from_slice(node.address.as_bytes()));
            write_u16_bytes(body, |body| body.extend_from_slice(node.rack.as_bytes()));
        }
        body.extend_from_slice(&(self.table.len() as u32).to_le_bytes());
        body.extend_from_slice(&self.table);
        body.extend_from_slice(&(self.missing.len() as u16).to_le_bytes()); // at most 4096 nodes
        for address in &self.missing {
            write_u16_bytes(body, |body| body.extend_from_slice(address.as_bytes()));
        }
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let truncated = DecodeError::Truncated;
        let mut reader = Reader::new(body);
        let replicas = reader.u8().ok_or(truncated("replicas"))?;
        let is_standalone = reader.u8().ok_or(truncated("standalone"))? != 0;
        let count = reader.u16().ok_or(truncated("number of nodes"))?;
        let mut nodes = Vec::new();
        for _ in 0..count {
            let id = NodeId(reader.u128().ok_or(truncated("node"))?);
            let alive = reader.u8().ok_or(truncated("node state"))? != 0;
            let cores = reader.u16().ok_or(truncated("node cores"))?;
            let address = read_text(&mut reader, "node address")?;
            let rack = read_text(&mut reader, "rack")?;
            nodes.push(TopologyNode { id, alive, cores, address, rack });
        }
        let len = reader.u32().ok_or(truncated("placement table length"))?;
        let table = reader.take(len as usize).ok_or(truncated("placement table"))?.to_vec();
        let count = reader.u16().ok_or(truncated("number of missing nodes"))?;
        let missing = (0..count).map(|_| read_text(&mut reader, "missing node"));
        let missing = missing.collect::<Result<Vec<_>, _>>()?;
        expect_end(&reader)?;
        Ok(Self { replicas, is_standalone, nodes, table, missing })
    }
}

fn read_text(reader: &mut Reader<'_>, field: &'static str) -> Result<String, DecodeError> {
    let bytes = read_u16_bytes(reader, field)?;
    Ok(std::str::from_utf8(bytes).map_err(|_| DecodeError::Text(field))?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_round_trips_and_truncation_is_detected() {
        let node = |id, alive| TopologyNode {
            id: NodeId(id),
            alive,
            cores: 2,
            address: "127.0.0.1:4720".to_owned(),
            rack: "a".to_owned(),
        };
        let nodes = vec![node(1, true), node(2, false)];
        let reply = TopologyReply {
            replicas: 3,
            is_standalone: false,
            nodes,
            table: b"table".to_vec(),
            missing: vec!["a:1".to_owned()],
        };
        let mut body = Vec::new();
        reply.write(&mut body);
        assert_eq!(TopologyReply::decode(&body), Ok(reply));
        for len in 0..body.len() {
            assert!(TopologyReply::decode(&body[..len]).is_err(), "{len}");
        }
        body.push(0);
        assert!(TopologyReply::decode(&body).is_err());
    }
}
