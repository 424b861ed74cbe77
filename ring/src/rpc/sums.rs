//! Requests about the full sums of a partition, and their responses.

use super::repair_log::LogPosition;
use crate::bytes::{Reader, read_string, write_string};
use crate::leaves::{LEAVES, LeafSet, LeafSums};

/// A page of the log covers at most 64 chunks of about 4 KiB.
pub const MAX_PAGE_CHUNKS: u8 = 64;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SumsRequest {
    /// Return the sums, unless their total is known.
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
    const COMPARE: u8 = 0;
    const SNAPSHOT: u8 = 1;
    const RESIDUE: u8 = 2;
    const READ_LOG: u8 = 3;
    const ALIGN: u8 = 4;

    pub fn write(&self, into: &mut Vec<u8>) {
        match self {
            SumsRequest::Compare { known_total } => {
                into.push(Self::COMPARE);
                into.extend(known_total.iter().flat_map(|total| total.to_le_bytes()));
            }
            SumsRequest::Snapshot { leaves, is_transfer } => {
                into.extend([Self::SNAPSHOT, u8::from(*is_transfer)]);
                leaves.write(into);
            }
            SumsRequest::Residue { leaves } => {
                into.push(Self::RESIDUE);
                leaves.write(into);
            }
            SumsRequest::ReadLog { leaves, before, chunks } => {
                into.extend([Self::READ_LOG, *chunks]);
                leaves.write(into);
                before.write(into);
            }
            SumsRequest::Align { stamp, deltas } => {
                into.push(Self::ALIGN);
                into.extend_from_slice(&stamp.to_le_bytes());
                write_sums(deltas, into);
            }
        }
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match reader.u8()? {
            Self::COMPARE => SumsRequest::Compare { known_total: reader.u64() },
            Self::SNAPSHOT => SumsRequest::Snapshot {
                is_transfer: reader.u8()? != 0,
                leaves: LeafSet::read(reader)?,
            },
            Self::RESIDUE => SumsRequest::Residue { leaves: LeafSet::read(reader)? },
            Self::READ_LOG => SumsRequest::ReadLog {
                chunks: reader.u8()?.clamp(1, MAX_PAGE_CHUNKS),
                leaves: LeafSet::read(reader)?,
                before: LogPosition::read(reader)?,
            },
            Self::ALIGN => SumsRequest::Align { stamp: reader.u64()?, deltas: read_sums(reader)? },
            _ => return None,
        })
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
    pub fn write(&self, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.stamp.to_le_bytes());
        self.head.write(into);
        write_sums(&self.sums, into);
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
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
    pub fn write(&self, into: &mut Vec<u8>) {
        into.push(self.next.is_some().into());
        self.next.unwrap_or_default().write(into);
        write_string(&self.entries, into);
        into.extend_from_slice(&self.read_bytes.to_le_bytes());
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let next = (reader.u8()? != 0).then_some(LogPosition::read(reader)?);
        Some(LogPage { entries: read_string(reader)?.to_vec(), next, read_bytes: reader.u64()? })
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
