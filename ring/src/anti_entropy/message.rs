//! Requests about the full sums of a partition, and their responses. They need cluster version 2.

use super::leaves::{LEAVES, LeafSet, LeafSums};
use super::log::LogPosition;
use crate::bytes::Reader;
use crate::coordinate::message::{LeafKeysPage, ReplicaRequest, ReplicaResponse};

/// Marks a listing of forgotten dots as a [`SumsRequest`].
const PREFIX: &[u8] = b"full sums:\0";
/// A page of the log covers at most 64 chunks of about 4 KiB.
pub const MAX_PAGE_CHUNKS: u8 = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SumsRequest {
    /// Like [`ReplicaRequest::SumLeaves`], with the same response.
    Compare { known_total: Option<u64> },
    /// Return a [`SumsSnapshot`], once reads see all writes that it includes.
    Snapshot { leaves: LeafSet, is_transfer: bool },
    /// Return the residue that the latest listing of these leaves has found, as a [`SumsSnapshot`].
    Residue { leaves: LeafSet },
    /// Return a [`LogPage`] with the entries of these leaves.
    ReadLog { leaves: LeafSet, before: LogPosition, chunks: u8 },
    /// Add to the sums, unless they were aligned since the snapshot with this stamp.
    Align { stamp: u64, deltas: Box<LeafSums> },
}

impl SumsRequest {
    pub fn to_request(&self) -> ReplicaRequest {
        let mut bytes = PREFIX.to_vec();
        match self {
            SumsRequest::Compare { known_total } => {
                bytes.push(0);
                bytes.extend(known_total.iter().flat_map(|total| total.to_le_bytes()));
            }
            SumsRequest::Snapshot { leaves, is_transfer } => {
                bytes.extend([1, u8::from(*is_transfer)]);
                leaves.write(&mut bytes);
            }
            SumsRequest::Residue { leaves } => {
                bytes.push(2);
                leaves.write(&mut bytes);
            }
            SumsRequest::ReadLog { leaves, before, chunks } => {
                bytes.extend([3, *chunks]);
                leaves.write(&mut bytes);
                before.write(&mut bytes);
            }
            SumsRequest::Align { stamp, deltas } => {
                bytes.push(4);
                bytes.extend_from_slice(&stamp.to_le_bytes());
                write_sums(deltas, &mut bytes);
            }
        }
        ReplicaRequest::ListForgotten { after: Some(bytes) }
    }

    pub fn from_request(request: &ReplicaRequest) -> Option<Self> {
        let ReplicaRequest::ListForgotten { after: Some(bytes) } = request else { return None };
        let reader = &mut Reader::new(bytes.strip_prefix(PREFIX)?);
        Some(match reader.u8()? {
            0 => SumsRequest::Compare { known_total: reader.u64() },
            1 => SumsRequest::Snapshot {
                is_transfer: reader.u8()? != 0,
                leaves: LeafSet::read(reader)?,
            },
            2 => SumsRequest::Residue { leaves: LeafSet::read(reader)? },
            3 => SumsRequest::ReadLog {
                chunks: reader.u8()?.clamp(1, MAX_PAGE_CHUNKS),
                leaves: LeafSet::read(reader)?,
                before: LogPosition::read(reader)?,
            },
            4 => SumsRequest::Align { stamp: reader.u64()?, deltas: read_sums(reader)? },
            _ => return None,
        })
    }
}

/// Whether the sender copies the partition, and will not notice later writes by itself.
#[inline]
pub fn is_transfer_listing(request: &ReplicaRequest) -> bool {
    match request {
        ReplicaRequest::ListLeaves { is_transfer, .. } => *is_transfer,
        ReplicaRequest::ListForgotten { .. } => matches!(
            SumsRequest::from_request(request),
            Some(SumsRequest::Snapshot { is_transfer: true, .. })
        ),
        _ => false,
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SumsSnapshot {
    /// 0 for the leaves that were not requested.
    pub sums: Box<LeafSums>,
    /// The end of the log at that moment.
    pub head: LogPosition,
    /// Changes with each alignment.
    pub stamp: u64,
}

impl SumsSnapshot {
    pub fn to_response(&self) -> ReplicaResponse {
        let mut bytes = self.stamp.to_le_bytes().to_vec();
        self.head.write(&mut bytes);
        write_sums(&self.sums, &mut bytes);
        ReplicaResponse::LeafKeys(LeafKeysPage { next: Some(bytes), ..LeafKeysPage::default() })
    }

    pub fn from_response(response: &ReplicaResponse) -> Option<Self> {
        let ReplicaResponse::LeafKeys(page) = response else { return None };
        let reader = &mut Reader::new(page.next.as_deref()?);
        let stamp = reader.u64()?;
        Some(SumsSnapshot { stamp, head: LogPosition::read(reader)?, sums: read_sums(reader)? })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogPage {
    /// Encoded [entries](super::log::LogEntry), the newest first.
    pub entries: Vec<u8>,
    /// `None` if the replica has no older entries.
    pub next: Option<LogPosition>,
    pub read_bytes: u64,
}

impl LogPage {
    pub fn to_response(&self) -> ReplicaResponse {
        let mut bytes = vec![u8::from(self.next.is_some())];
        self.next.unwrap_or_default().write(&mut bytes);
        bytes.extend_from_slice(&self.entries);
        let page = LeafKeysPage { read_bytes: self.read_bytes, ..LeafKeysPage::default() };
        ReplicaResponse::LeafKeys(LeafKeysPage { next: Some(bytes), ..page })
    }

    pub fn from_response(response: &ReplicaResponse) -> Option<Self> {
        let ReplicaResponse::LeafKeys(page) = response else { return None };
        let reader = &mut Reader::new(page.next.as_deref()?);
        let next = (reader.u8()? != 0).then_some(LogPosition::read(reader)?);
        Some(LogPage { entries: reader.rest().to_vec(), next, read_bytes: page.read_bytes })
    }
}

/// The set of the sums other than 0, then these sums.
fn write_sums(sums: &LeafSums, into: &mut Vec<u8>) {
    LeafSet::find_differing(sums).write(into);
    into.extend(sums.iter().filter(|sum| **sum != 0).flat_map(|sum| sum.to_le_bytes()));
}

fn read_sums(reader: &mut Reader<'_>) -> Option<Box<LeafSums>> {
    let mut sums = Box::new([0; LEAVES]);
    for leaf in LeafSet::read(reader)?.iter() {
        sums[usize::from(leaf)] = reader.u64()?;
    }
    Some(sums)
}
