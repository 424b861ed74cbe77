//! Encoding of the placement table. Format 1, little endian:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | `CRPT` |
//! | 1 | version, 1 |
//! | 1 | log2 of the number of subpartitions |
//! | 1 | slots per subpartition: the largest N |
//! | 1 | splits: log2 of the subpartitions per partition, at most 8 |
//! | 8 | epoch |
//! | 2 | `n`, nodes |
//! | `n` times | id (16), weight (4), length of the rack's name (1), name (UTF-8); ascending by id |
//! | 2 per slot | index of a node, 65535 for none (only at the end of a preference list) |
//! | 8 | XXH3-64 of all bytes before |

use xxhash_rust::xxh3::xxh3_64;

use super::partition::MAX_PARTITIONS;
use super::subpartition::MAX_SPLITS;
use super::table::{
    EMPTY_SLOT, MAX_NODES, MAX_RACK_BYTES, MAX_REPLICAS, PlacedNode, PlacementTable,
    PlacementTableError,
};
use crate::bytes::Reader;
use crate::ids::{Epoch, NodeId};

const MAGIC: &[u8; 4] = b"CRPT";
const VERSION: u8 = 1;

impl PlacementTable {
    pub fn encode(&self, into: &mut Vec<u8>) {
        let start = into.len();
        into.extend_from_slice(MAGIC);
        let bits = self.subpartition_count().trailing_zeros() as u8; // at most 15
        into.extend_from_slice(&[VERSION, bits, self.max_replicas, self.splits]);
        into.extend_from_slice(&self.epoch.0.to_le_bytes());
        into.extend_from_slice(&(self.nodes.len() as u16).to_le_bytes()); // at most MAX_NODES
        for node in &self.nodes {
            into.extend_from_slice(&node.id.0.to_le_bytes());
            into.extend_from_slice(&node.weight.to_le_bytes());
            into.push(node.rack.len() as u8); // at most MAX_RACK_BYTES
            into.extend_from_slice(node.rack.as_bytes());
        }
        self.slots.iter().for_each(|slot| into.extend_from_slice(&slot.to_le_bytes()));
        let check = xxh3_64(&into[start..]);
        into.extend_from_slice(&check.to_le_bytes());
    }

    pub fn decode(bytes: &[u8]) -> Result<PlacementTable, PlacementTableError> {
        let (payload, check) = bytes.split_last_chunk::<8>().ok_or(PlacementTableError::Damaged)?;
        if xxh3_64(payload) != u64::from_le_bytes(*check) {
            return Err(PlacementTableError::Damaged);
        }
        read_placement_table(&mut Reader::new(payload)).ok_or(PlacementTableError::Damaged)
    }
}

fn read_placement_table(reader: &mut Reader<'_>) -> Option<PlacementTable> {
    let is_known = reader.array::<4>()? == *MAGIC && reader.u8()? == VERSION;
    let bits = reader.u8()?;
    let max_replicas = reader.u8()?;
    let splits = reader.u8().filter(|splits| *splits <= bits.min(MAX_SPLITS))?;
    let lists = 1_u32.checked_shl(u32::from(bits)).filter(|p| *p <= MAX_PARTITIONS)?;
    if !is_known || !(1..=MAX_REPLICAS).contains(&max_replicas) {
        return None;
    }
    let epoch = Epoch(reader.u64()?);
    let node_count = usize::from(reader.u16()?);
    if node_count > MAX_NODES {
        return None;
    }
    let mut nodes: Vec<PlacedNode> = Vec::new();
    for _ in 0..node_count {
        let id = NodeId(reader.u128()?);
        let weight = reader.u32()?;
        let len = usize::from(reader.u8()?);
        let rack = std::str::from_utf8(reader.take(len)?).ok()?.to_owned();
        if len > MAX_RACK_BYTES || nodes.last().is_some_and(|last| last.id >= id) {
            return None;
        }
        nodes.push(PlacedNode { id, rack, weight });
    }
    let slot_count = lists as usize * usize::from(max_replicas);
    if reader.len() != slot_count * 2 {
        return None;
    }
    let mut slots = Vec::with_capacity(slot_count);
    while let Some(slot) = reader.u16() {
        slots.push(slot);
    }
    let are_valid = slots
        .chunks(usize::from(max_replicas))
        .all(|list| is_valid_preference_list(list, node_count));
    are_valid.then_some(PlacementTable { epoch, max_replicas, splits, nodes, slots })
}

/// A valid preference list has distinct, existing nodes, then empty slots.
fn is_valid_preference_list(list: &[u16], node_count: usize) -> bool {
    let filled = list.iter().position(|slot| *slot == EMPTY_SLOT).unwrap_or(list.len());
    let (filled, empty) = list.split_at(filled);
    empty.iter().all(|slot| *slot == EMPTY_SLOT)
        && filled.iter().all(|slot| usize::from(*slot) < node_count)
        && filled.iter().enumerate().all(|(at, slot)| !filled[..at].contains(slot))
}
