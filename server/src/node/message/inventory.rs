//! Inventories: one request tells which keyspaces of a data core need a session. They need cluster
//! version 2, and travel as a listing of forgotten dots in their first partition.

use coronet_ring::bytes::Reader;
use coronet_ring::coordinate::message::{LeafKeysPage, ReplicaRequest, ReplicaResponse};
use coronet_ring::{Cycle, KeyspaceId, NodeId, PartitionId};

const TOTALS_PREFIX: &[u8] = b"inventory of totals:\0";
const GARBAGE_PREFIX: &[u8] = b"inventory of garbage:\0";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum InventoryRequest {
    Totals(TotalsRequest),
    Garbage(Cycle),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) struct TotalsRequest {
    /// Selects the leaves that both the replica and this node serve.
    pub other: NodeId,
    /// Exclusive upper bound of the partitions.
    pub end: u16,
    /// A replica at another stage of the topology refuses, because it would select other leaves.
    pub placed_since: u64,
}

impl InventoryRequest {
    pub fn to_request(self) -> ReplicaRequest {
        let bytes = match self {
            InventoryRequest::Totals(TotalsRequest { other, end, placed_since }) => {
                let other = other.0.to_le_bytes();
                [TOTALS_PREFIX, &other, &end.to_le_bytes(), &placed_since.to_le_bytes()].concat()
            }
            InventoryRequest::Garbage(cycle) => [GARBAGE_PREFIX, &cycle.0.to_le_bytes()].concat(),
        };
        ReplicaRequest::ListForgotten { after: Some(bytes) }
    }

    pub fn from_request(request: &ReplicaRequest) -> Option<Self> {
        let ReplicaRequest::ListForgotten { after: Some(bytes) } = request else { return None };
        if let Some(cycle) = bytes.strip_prefix(GARBAGE_PREFIX) {
            return Some(InventoryRequest::Garbage(Cycle(Reader::new(cycle).u64()?)));
        }
        let mut reader = Reader::new(bytes.strip_prefix(TOTALS_PREFIX)?);
        Some(InventoryRequest::Totals(TotalsRequest {
            other: NodeId(reader.u128()?),
            end: reader.u16()?,
            placed_since: reader.u64()?,
        }))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) struct KeyspaceTotal {
    pub keyspace: KeyspaceId,
    /// The N by which the leaves were selected.
    pub n: u8,
    pub total: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(in crate::node) struct Totals {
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

    pub fn to_response(&self) -> ReplicaResponse {
        let mut bytes = [TOTALS_PREFIX, &[u8::from(self.is_incomplete)]].concat();
        for entry in &self.keyspaces {
            bytes.extend_from_slice(&entry.keyspace.0.to_le_bytes());
            bytes.push(entry.n);
            bytes.extend_from_slice(&entry.total.to_le_bytes());
        }
        wrap_response(bytes)
    }

    pub fn from_response(response: &ReplicaResponse) -> Option<Self> {
        let mut reader = open_response(response, TOTALS_PREFIX)?;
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
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::node) struct GarbagePlaces {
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

    pub fn to_response(&self) -> ReplicaResponse {
        let mut bytes = [GARBAGE_PREFIX, &self.end.to_le_bytes()].concat();
        for (partition, keyspace) in &self.places {
            bytes.extend_from_slice(&partition.0.to_le_bytes());
            bytes.extend_from_slice(&keyspace.0.to_le_bytes());
        }
        wrap_response(bytes)
    }

    pub fn from_response(response: &ReplicaResponse) -> Option<Self> {
        let mut reader = open_response(response, GARBAGE_PREFIX)?;
        let mut page = GarbagePlaces { end: reader.u16()?, places: Vec::new() };
        while !reader.is_empty() {
            page.places.push((PartitionId(reader.u16()?), KeyspaceId(reader.u32()?)));
        }
        page.places.is_sorted().then_some(page)
    }
}

fn wrap_response(bytes: Vec<u8>) -> ReplicaResponse {
    ReplicaResponse::LeafKeys(LeafKeysPage { next: Some(bytes), ..LeafKeysPage::default() })
}

/// The prefix tells an inventory from the page of a replica that knows none.
fn open_response<'a>(response: &'a ReplicaResponse, prefix: &[u8]) -> Option<Reader<'a>> {
    let ReplicaResponse::LeafKeys(page) = response else { return None };
    Some(Reader::new(page.next.as_deref()?.strip_prefix(prefix)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_page_or_cut_entry_is_no_inventory() {
        let page = GarbagePlaces { end: 9, places: vec![(PartitionId(1), KeyspaceId(2))] };
        let bytes = b"inventory of garbage:\0\x09\0\x01\0\x02\0\0\0";
        assert_eq!(page.to_response(), wrap_response(bytes.to_vec()));
        assert_eq!(Totals::from_response(&page.to_response()), None);
        assert_eq!(GarbagePlaces::from_response(&page.to_response()), Some(page));
        let cut = wrap_response(bytes[..bytes.len() - 1].to_vec());
        for response in [cut, ReplicaResponse::LeafKeys(LeafKeysPage::default())] {
            assert_eq!(GarbagePlaces::from_response(&response), None);
        }
    }
}
