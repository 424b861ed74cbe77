//! Replies to STATS and ROUTE.

use coronet_model::bytes::Reader;
use coronet_model::{CoreId, Epoch, NodeId, PartitionId};

use super::{DecodeError, expect_end, read_u16_bytes, write_u16_bytes};

/// The body of a STATS reply: count u32; per counter name (u16 length, UTF-8), value u64.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StatsReply {
    /// Pairs of name and value, in the node's order.
    pub counters: Vec<(String, u64)>,
}

impl StatsReply {
    pub fn write<'n>(body: &mut Vec<u8>, counters: impl IntoIterator<Item = (&'n str, u64)>) {
        let at = body.len();
        body.extend_from_slice(&[0; 4]);
        let mut count = 0_u32;
        for (name, value) in counters {
            write_u16_bytes(body, |body| body.extend_from_slice(name.as_bytes()));
            body.extend_from_slice(&value.to_le_bytes());
            count += 1;
        }
        body[at..at + 4].copy_from_slice(&count.to_le_bytes());
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let count = reader.u32().ok_or(DecodeError::Truncated("number of counters"))?;
        let mut counters = Vec::new();
        for _ in 0..count {
            let name = read_u16_bytes(&mut reader, "counter name")?;
            let name = std::str::from_utf8(name).map_err(|_| DecodeError::Text("counter name"))?;
            let value = reader.u64().ok_or(DecodeError::Truncated("counter"))?;
            counters.push((name.to_owned(), value));
        }
        expect_end(&reader)?;
        Ok(Self { counters })
    }

    /// `None` if the node reported no such counter.
    pub fn get(&self, name: &str) -> Option<u64> {
        self.counters.iter().find(|(counter, _)| counter == name).map(|(_, value)| *value)
    }
}

/// The body of a ROUTE reply: partition u16, core u16, epoch u64, node id 16 bytes. Later versions
/// may append fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RouteReply {
    pub partition: PartitionId,
    /// Data core that owns the partition.
    pub core: CoreId,
    /// Epoch of the node's placement table.
    pub epoch: Epoch,
    /// The node that replied.
    pub node_id: NodeId,
}

impl RouteReply {
    pub fn write(&self, body: &mut Vec<u8>) {
        body.extend_from_slice(&self.partition.0.to_le_bytes());
        body.extend_from_slice(&self.core.0.to_le_bytes());
        body.extend_from_slice(&self.epoch.0.to_le_bytes());
        body.extend_from_slice(&self.node_id.0.to_le_bytes());
    }

    pub fn decode(body: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(body);
        let truncated = DecodeError::Truncated("ROUTE reply");
        Ok(Self {
            partition: PartitionId(reader.u16().ok_or(truncated)?),
            core: CoreId(reader.u16().ok_or(truncated)?),
            epoch: Epoch(reader.u64().ok_or(truncated)?),
            node_id: NodeId(reader.u128().ok_or(truncated)?),
        })
    }
}
