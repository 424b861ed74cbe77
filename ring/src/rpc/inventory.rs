//! Inventories: one request tells which keyspaces of a data core need a session.

use crate::bytes::Reader;
use crate::{Cycle, KeyspaceId, NodeId, PartitionId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InventoryRequest {
    Totals(TotalsRequest),
    Garbage(Cycle),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TotalsRequest {
    /// Selects the leaves that both the replica and this node serve.
    pub other: NodeId,
    /// Exclusive upper bound of the partitions.
    pub end: u16,
    /// A replica at another stage of the topology refuses, because it would select other leaves.
    pub placed_since: u64,
}

impl TotalsRequest {
    pub fn write(self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.other.0.to_le_bytes());
        into.extend_from_slice(&self.end.to_le_bytes());
        into.extend_from_slice(&self.placed_since.to_le_bytes());
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let other = NodeId(reader.u128()?);
        Some(TotalsRequest { other, end: reader.u16()?, placed_since: reader.u64()? })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyspaceTotal {
    pub keyspace: KeyspaceId,
    /// The N by which the leaves were selected.
    pub n: u8,
    pub total: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Totals {
    /// Some of the partitions have lost data, so equal totals prove nothing.
    pub is_incomplete: bool,
    /// Ascending by keyspace.
    pub keyspaces: Vec<KeyspaceTotal>,
}

impl Totals {
    pub fn find(&self, keyspace: KeyspaceId) -> Option<KeyspaceTotal> {
        let at = self.keyspaces.binary_search_by_key(&keyspace, |it| it.keyspace).ok()?;
        Some(self.keyspaces[at])
    }

    pub fn write(&self, into: &mut Vec<u8>) {
        into.push(self.is_incomplete.into());
        for entry in &self.keyspaces {
            into.extend_from_slice(&entry.keyspace.0.to_le_bytes());
            into.push(entry.n);
            into.extend_from_slice(&entry.total.to_le_bytes());
        }
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let mut totals = Totals { is_incomplete: reader.u8()? != 0, keyspaces: Vec::new() };
        while !reader.is_empty() {
            let keyspace = KeyspaceId(reader.u32()?);
            totals.keyspaces.push(KeyspaceTotal {
                keyspace,
                n: reader.u8()?,
                total: reader.u64()?,
            });
        }
        Some(totals)
    }
}

/// Where a replica has candidates of one cycle.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GarbagePlaces {
    /// Exclusive upper bound of the partitions for which `places` is complete.
    pub end: u16,
    /// Ascending.
    pub places: Vec<(PartitionId, KeyspaceId)>,
}

impl GarbagePlaces {
    pub fn list_keyspaces(&self, partition: PartitionId) -> impl Iterator<Item = KeyspaceId> {
        let rest = &self.places[self.places.partition_point(|place| place.0 < partition)..];
        rest.iter().take_while(move |place| place.0 == partition).map(|place| place.1)
    }

    pub fn write(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.end.to_le_bytes());
        for (partition, keyspace) in &self.places {
            into.extend_from_slice(&partition.0.to_le_bytes());
            into.extend_from_slice(&keyspace.0.to_le_bytes());
        }
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let mut page = GarbagePlaces { end: reader.u16()?, places: Vec::new() };
        while !reader.is_empty() {
            page.places.push((PartitionId(reader.u16()?), KeyspaceId(reader.u32()?)));
        }
        page.places.is_sorted().then_some(page)
    }
}
