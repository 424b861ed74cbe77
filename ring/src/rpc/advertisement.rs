//! What a node tells the others, so that they can lead Redis clients to it.

use crate::NodeId;
use crate::bytes::Reader;
use crate::gossip::codec::{read_text, write_text};
use crate::gossip::member::MAX_ADDRESS_BYTES;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RespAddress {
    /// A name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Advertisement {
    pub node: NodeId,
    /// That of the node's member entry; the advertisement ends with it.
    pub generation: u64,
    pub address: RespAddress,
    pub is_ready: bool,
    /// A client has asked this node for the others, or one of those has said so.
    pub has_cluster_clients: bool,
}

impl Advertisement {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = self.node.0.to_le_bytes().to_vec();
        bytes.extend(self.generation.to_le_bytes());
        write_text(&self.address.host, &mut bytes);
        bytes.extend(self.address.port.to_le_bytes());
        bytes.extend([self.is_ready, self.has_cluster_clients].map(u8::from));
        bytes
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Advertisement {
            node: NodeId(reader.u128()?),
            generation: reader.u64()?,
            address: RespAddress {
                host: read_text(reader, MAX_ADDRESS_BYTES)?,
                port: reader.u16()?,
            },
            is_ready: reader.u8()? != 0,
            has_cluster_clients: reader.u8()? != 0,
        })
    }
}
