//! Encodings of partners and messages: the fields in declaration order, little endian.
//!
//! An enum begins with the number u8 of its variant, from 1. Bytes, texts and collections follow
//! their length u32; an option is a collection. Durations are milliseconds u64.

use std::time::Duration;

use super::RegionId;
use super::message::{KeyPage, RegionState, RelayReport, RelayRequest, WrittenKey};
use super::partners::{Partner, RegionCommand, Regions};
use crate::bytes::Reader;
use crate::{Cycle, KeyspaceId, NodeId, Replication};

impl Regions {
    pub(crate) fn write(&self, into: &mut Vec<u8>) {
        write_list(self.partners.iter(), into, write_partner);
        write_list(self.removed.iter(), into, |id, into| into.extend(id.0.to_le_bytes()));
        into.extend(self.cleared_before.0.to_le_bytes());
        into.extend(self.paired_since.to_le_bytes());
        into.extend(self.version.to_le_bytes());
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Regions {
            partners: read_list(reader, read_partner)?,
            removed: read_list(reader, |reader| reader.u64().map(RegionId))?,
            cleared_before: Cycle(reader.u64()?),
            paired_since: reader.u64()?,
            version: reader.u64().filter(|version| *version > 0)?,
        })
    }
}

impl RegionCommand {
    pub(crate) fn write(&self, into: &mut Vec<u8>) {
        match self {
            RegionCommand::Add(id, partner) => {
                into.push(1);
                write_partner((id, partner), into);
            }
            RegionCommand::Remove(id) => {
                into.push(2);
                into.extend(id.0.to_le_bytes());
            }
            RegionCommand::Clear { before, floors } => {
                into.push(3);
                into.extend(before.0.to_le_bytes());
                write_list(floors.iter(), into, |(id, floor), into| {
                    into.extend(id.0.to_le_bytes());
                    into.extend(floor.0.to_le_bytes());
                });
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Option<Self> {
        match reader.u8()? {
            1 => read_partner(reader).map(|(id, partner)| RegionCommand::Add(id, partner)),
            2 => Some(RegionCommand::Remove(RegionId(reader.u64()?))),
            3 => Some(RegionCommand::Clear {
                before: Cycle(reader.u64()?),
                floors: read_list(reader, |reader| {
                    Some((RegionId(reader.u64()?), Cycle(reader.u64()?)))
                })?,
            }),
            _ => None,
        }
    }
}

impl RelayRequest {
    pub fn write(&self, into: &mut Vec<u8>) {
        match self {
            RelayRequest::Import { object, regions_version, hint_for } => {
                into.push(1);
                write_bytes(object, into);
                into.extend(regions_version.to_le_bytes());
                write_list(hint_for.iter(), into, |node, into| into.extend(node.0.to_le_bytes()));
            }
            RelayRequest::ListJournal { cursor } => {
                into.push(2);
                write_bytes(cursor, into);
            }
            RelayRequest::ListCandidates { cycles, cursor } => {
                into.push(3);
                into.extend(cycles.start.to_le_bytes());
                into.extend(cycles.end.to_le_bytes());
                write_bytes(cursor, into);
            }
        }
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(match reader.u8()? {
            1 => RelayRequest::Import {
                object: read_bytes(reader)?,
                regions_version: reader.u64()?,
                hint_for: match reader.u32()? {
                    0 => None,
                    1 => Some(NodeId(reader.u128()?)),
                    _ => return None,
                },
            },
            2 => RelayRequest::ListJournal { cursor: read_bytes(reader)? },
            3 => RelayRequest::ListCandidates {
                cycles: reader.u64()?..reader.u64()?,
                cursor: read_bytes(reader)?,
            },
            _ => return None,
        })
    }
}

impl KeyPage {
    pub fn write(&self, into: &mut Vec<u8>) {
        write_list(self.entries.iter(), into, |entry, into| {
            into.extend(entry.keyspace.0.to_le_bytes());
            write_bytes(&entry.key, into);
            into.extend(entry.digest.to_le_bytes());
            into.extend(entry.bytes.to_le_bytes());
        });
        write_bytes(&self.cursor, into);
        into.push(self.has_more.into());
        into.push(self.has_gap.into());
        write_list(self.expiring.iter(), into, |id, into| into.extend(id.0.to_le_bytes()));
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(KeyPage {
            entries: read_list(reader, |reader| {
                Some(WrittenKey {
                    keyspace: KeyspaceId(reader.u32()?),
                    key: read_bytes(reader)?,
                    digest: reader.u64()?,
                    bytes: reader.u32()?,
                })
            })?,
            cursor: read_bytes(reader)?,
            has_more: read_bool(reader)?,
            has_gap: read_bool(reader)?,
            expiring: read_list(reader, |reader| reader.u32().map(KeyspaceId))?,
        })
    }
}

impl RelayReport {
    pub fn write(&self, into: &mut Vec<u8>) {
        into.extend(self.relay.to_le_bytes());
        into.extend(self.exported_before.0.to_le_bytes());
        write_list(self.lags.iter(), into, |(id, lag), into| {
            into.extend(id.0.to_le_bytes());
            write_duration(*lag, into);
        });
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let relay = reader.u64()?;
        let exported_before = Cycle(reader.u64()?);
        let lags: Vec<_> = read_list(reader, |reader| {
            Some((RegionId(reader.u64()?), Duration::from_millis(reader.u64()?)))
        })?;
        let is_canonical = lags.is_sorted_by(|a, b| a.0 < b.0);
        is_canonical.then(|| RelayReport {
            relay,
            exported_before,
            lags: lags.into_iter().collect(),
        })
    }
}

impl RegionState {
    pub fn write(&self, into: &mut Vec<u8>) {
        write_bytes(&self.topology, into);
        into.extend(self.cycle.0.to_le_bytes());
        into.extend(self.collectable_before.0.to_le_bytes());
        write_duration(self.repair_interval, into);
        write_list(self.nodes.iter(), into, |(node, cores), into| {
            into.extend(node.0.to_le_bytes());
            into.extend(cores.to_le_bytes());
        });
        write_list(self.keyspaces.values(), into, |replication, into| {
            into.extend(replication.keyspace.0.to_le_bytes());
            into.push(replication.defined_n);
        });
        self.report.write(into);
    }

    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        Some(RegionState {
            topology: read_bytes(reader)?,
            cycle: Cycle(reader.u64()?),
            collectable_before: Cycle(reader.u64()?),
            repair_interval: Duration::from_millis(reader.u64()?),
            nodes: read_list(reader, |reader| Some((NodeId(reader.u128()?), reader.u16()?)))?,
            keyspaces: read_list(reader, |reader| {
                let keyspace = KeyspaceId(reader.u32()?);
                Some((keyspace, Replication::new(keyspace, reader.u8()?)))
            })?,
            report: RelayReport::read(reader)?,
        })
    }
}

fn write_partner((id, partner): (&RegionId, &Partner), into: &mut Vec<u8>) {
    into.extend(id.0.to_le_bytes());
    write_bytes(partner.name.as_bytes(), into);
    write_bytes(partner.addresses.as_bytes(), into);
    into.extend(partner.floor.0.to_le_bytes());
}

fn read_partner(reader: &mut Reader<'_>) -> Option<(RegionId, Partner)> {
    let id = RegionId(reader.u64()?);
    let name = String::from_utf8(read_bytes(reader)?).ok()?;
    let addresses = String::from_utf8(read_bytes(reader)?).ok()?;
    Some((id, Partner { name, addresses, floor: Cycle(reader.u64()?) }))
}

fn write_list<T>(
    items: impl ExactSizeIterator<Item = T>,
    into: &mut Vec<u8>,
    write_item: impl Fn(T, &mut Vec<u8>),
) {
    into.extend((items.len() as u32).to_le_bytes()); // a message is below 4 GiB
    items.for_each(|item| write_item(item, into));
}

/// Allocates only for items that were read, so a forged length reserves no memory.
fn read_list<T, C: FromIterator<T>>(
    reader: &mut Reader<'_>,
    read_item: impl Fn(&mut Reader<'_>) -> Option<T>,
) -> Option<C> {
    (0..reader.u32()?).map(|_| read_item(reader)).collect()
}

fn write_bytes(bytes: &[u8], into: &mut Vec<u8>) {
    into.extend((bytes.len() as u32).to_le_bytes()); // a message is below 4 GiB
    into.extend_from_slice(bytes);
}

fn read_bytes(reader: &mut Reader<'_>) -> Option<Vec<u8>> {
    let len = reader.u32()?;
    reader.take(len as usize).map(<[u8]>::to_vec)
}

fn read_bool(reader: &mut Reader<'_>) -> Option<bool> {
    reader.u8().filter(|byte| *byte <= 1).map(|byte| byte == 1)
}

fn write_duration(duration: Duration, into: &mut Vec<u8>) {
    into.extend(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).to_le_bytes());
}
