//! Encodings of the topology document and of commands, little endian.
//!
//! Document, format 1: `CRTP`, version 1, stage 1 (0 no change, 1 filling, 2 settling), origin 8,
//! document version 8, `placed_since` 8, `compatible_since` 8, serving placement table,
//! removed nodes; if there is a change, the second placement table and the lost nodes; if filling,
//! a count 2 and for each node its id 16 and filled partitions; the
//! [extensions] with their count, if there are any; XXH3-64 of all bytes before.
//!
//! Command: kind 1, then for `Begin` a placement table, the lost nodes and values of N, else an
//! epoch 8 and for `Filled` a node 16 and partitions. `Stale` has a kind per step, a node 16, and
//! the cycle or version 8 of its step, if any.
//!
//! Placement tables have a length (4) before their own encoding, lists of nodes a count (4) and ids
//! (16), lists of subpartitions a count (2), their splits (1) and their indexes in such a table (2),
//! values of N a count (4) and for each a keyspace (4) and N (1), all ascending.

use std::collections::{BTreeMap, BTreeSet};

use coronet_model::topology::TopologyChange;
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64;

use super::ClusterVersion;
use super::document::{Change, Command, Stage, StaleMark, StaleNode, StaleStep, Topology};
use crate::bytes::Reader;
use crate::causality::hlc::Hlc;
use crate::extensions::{self, ExtensionError, ExtensionWriter};
use crate::ids::{Epoch, NodeId};
use crate::keyspace::{KeyspaceDefinition, ReplicaCounts, read_keyspace, write_keyspace};
use crate::placement::subpartition::{MAX_SPLITS, Subpartition};
use crate::placement::table::{MAX_NODES, MAX_REPLICAS, PlacementTable};
use crate::region::partners::{RegionCommand, Regions};
use crate::{Cycle, Horizon, KeyspaceId};

const MAGIC: &[u8; 4] = b"CRTP";
const VERSION: u8 = 1;
/// The cluster version 1, unless it is the first. Relays and tools of earlier releases skip it.
const EXTENSION_CLUSTER_VERSION: u8 = 1;
/// For stale nodes their id 16 and the stable point 8 of their mark.
const EXTENSION_MARKS: u8 = 2;
/// The last version 8 of each earlier log.
const EXTENSION_LOG_ENDS: u8 = 3;
/// The first definitions of keyspaces, each as in gossip.
const EXTENSION_CREATIONS: u8 = 4;
/// `sized_since` 8, the serving values of N and, during a change, the other ones.
const EXTENSION_COUNTS: u8 = extensions::MIN_REQUIRED_TYPE;
/// `stale_version` 8, a count 2, and for each node its id 16, cycle 8 and `returning_since` 8 or 0.
const EXTENSION_STALE: u8 = extensions::MIN_REQUIRED_TYPE + 1;
/// The encoded [`Regions`].
const EXTENSION_REGIONS: u8 = extensions::MIN_REQUIRED_TYPE + 2;
/// An encoded [`RegionCommand`] follows.
const COMMAND_REGION: u8 = 16;
/// A [`StaleMark`]: node 16, cycle 8 and stable point 8 follow.
const ENTRY_MARK: u8 = 34;
/// The first definition of a keyspace follows.
const ENTRY_CREATION: u8 = 37;

/// Longest encoded document: two placement tables of 2^15 partitions with 16 replicas, 4096 nodes,
/// and the filled partitions.
pub const MAX_TOPOLOGY_BYTES: usize = 8 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "the topology of the cluster is damaged or has an unknown version: use one release everywhere"
)]
pub struct TopologyFormatError;

impl Topology {
    pub fn encode(&self, into: &mut Vec<u8>) {
        let start = into.len();
        into.extend_from_slice(MAGIC);
        let stage = match self.change.as_ref().map(|change| &change.stage) {
            None => 0,
            Some(Stage::Filling { .. }) => 1,
            Some(Stage::Settling) => 2,
        };
        into.extend_from_slice(&[VERSION, stage]);
        into.extend_from_slice(&self.origin.to_le_bytes());
        into.extend_from_slice(&self.version.to_le_bytes());
        into.extend_from_slice(&self.placed_since.to_le_bytes());
        into.extend_from_slice(&self.compatible_since.to_le_bytes());
        write_placement_table(&self.table, into);
        write_nodes(&self.removed, into);
        if let Some(change) = &self.change {
            write_placement_table(&change.other, into);
            write_nodes(&change.lost, into);
            if let Stage::Filling { filled } = &change.stage {
                into.extend_from_slice(&(filled.len() as u16).to_le_bytes()); // at most MAX_NODES
                for (node, partitions) in filled {
                    into.extend_from_slice(&node.0.to_le_bytes());
                    write_partitions(partitions, into);
                }
            }
        }
        write_extensions(self, into);
        let check = xxh3_64(&into[start..]);
        into.extend_from_slice(&check.to_le_bytes());
    }

    pub fn decode(bytes: &[u8]) -> Result<Topology, TopologyFormatError> {
        let (payload, check) = bytes.split_last_chunk::<8>().ok_or(TopologyFormatError)?;
        if xxh3_64(payload) != u64::from_le_bytes(*check) {
            return Err(TopologyFormatError);
        }
        read_topology(&mut Reader::new(payload)).ok_or(TopologyFormatError)
    }
}

fn read_topology(reader: &mut Reader<'_>) -> Option<Topology> {
    if reader.array::<4>()? != *MAGIC || reader.u8()? != VERSION {
        return None;
    }
    let stage = reader.u8()?;
    let origin = reader.u64()?;
    let version = reader.u64()?;
    let placed_since = reader.u64()?;
    let compatible_since = reader.u64()?;
    let table = read_placement_table(reader)?;
    let removed = read_nodes(reader)?;
    let change = match stage {
        0 => None,
        1 | 2 => {
            let other = read_placement_table(reader)?;
            let lost = read_nodes(reader)?;
            let stage = match stage {
                1 => Stage::Filling { filled: read_filled(reader)? },
                _ => Stage::Settling,
            };
            Some(Change { stage, other, counts: ReplicaCounts::new(), lost })
        }
        _ => return None,
    };
    let mut topology = Topology {
        origin,
        version,
        placed_since,
        compatible_since,
        change,
        removed,
        ..Topology::first(table)
    };
    read_extensions(reader, &mut topology).ok()?;
    let partitions = topology.table.partitions();
    let is_valid = topology.other_table().is_none_or(|other| other.partitions() == partitions);
    (reader.is_empty() && is_valid).then_some(topology)
}

fn write_extensions(topology: &Topology, into: &mut Vec<u8>) {
    let count_at = into.len();
    into.push(0);
    let mut writer = ExtensionWriter::new(into, count_at);
    if topology.cluster_version > ClusterVersion::FIRST {
        writer.push(EXTENSION_CLUSTER_VERSION, |into| into.push(topology.cluster_version.0));
    }
    if !topology.marked_at.is_empty() {
        writer.push(EXTENSION_MARKS, |into| write_marks(topology, into));
    }
    if !topology.log_ends.is_empty() {
        let ends = topology.log_ends.iter().flat_map(|end| end.to_le_bytes());
        writer.push(EXTENSION_LOG_ENDS, |into| into.extend(ends));
    }
    if !topology.creations.is_empty() {
        writer.push(EXTENSION_CREATIONS, |into| {
            topology.creations().for_each(|it| write_keyspace(it, into))
        });
    }
    if topology.sized_since > 0 || topology.is_resizing() {
        writer.push(EXTENSION_COUNTS, |into| {
            into.extend_from_slice(&topology.sized_since.to_le_bytes());
            write_counts(&topology.counts, into);
            topology.change.iter().for_each(|change| write_counts(&change.counts, into));
        });
    }
    if topology.stale_version > 0 {
        writer.push(EXTENSION_STALE, |into| write_stale_nodes(topology, into));
    }
    if topology.regions.version > 0 {
        writer.push(EXTENSION_REGIONS, |into| topology.regions.write(into));
    }
    if into[count_at] == 0 {
        into.pop();
    }
}

fn read_extensions(reader: &mut Reader<'_>, topology: &mut Topology) -> Result<(), ExtensionError> {
    let count = reader.u8().unwrap_or(0);
    extensions::read(reader, count, |kind, body| {
        let mut body = Reader::new(body);
        let read = match kind {
            EXTENSION_CLUSTER_VERSION => body.u8().map(|version| {
                topology.adopt_cluster_version(ClusterVersion(version));
            }),
            EXTENSION_MARKS => read_marks(&mut body, topology),
            EXTENSION_LOG_ENDS => {
                topology.log_ends.extend(std::iter::from_fn(|| body.u64()));
                Some(())
            }
            EXTENSION_CREATIONS => read_creations(&mut body, topology),
            EXTENSION_COUNTS => read_all_counts(&mut body, topology),
            EXTENSION_STALE => read_stale_nodes(&mut body, topology),
            EXTENSION_REGIONS => Regions::read(&mut body).map(|regions| topology.regions = regions),
            _ => return Ok(false),
        };
        read.filter(|()| body.is_empty()).map(|()| true).ok_or(ExtensionError::Malformed(kind))
    })
}

fn read_creations(reader: &mut Reader<'_>, topology: &mut Topology) -> Option<()> {
    while !reader.is_empty() {
        let definition = read_keyspace(reader)?;
        topology.creations.insert(definition.id(), definition);
    }
    Some(())
}

pub(super) fn encode_creation(definition: &KeyspaceDefinition) -> Vec<u8> {
    let mut bytes = vec![ENTRY_CREATION];
    write_keyspace(definition, &mut bytes);
    bytes
}

pub(super) fn decode_creation(bytes: &[u8]) -> Option<KeyspaceDefinition> {
    let mut reader = Reader::new(bytes.strip_prefix(&[ENTRY_CREATION])?);
    read_keyspace(&mut reader).filter(|it| reader.is_empty() && it.validate().is_ok())
}

fn write_marks(topology: &Topology, into: &mut Vec<u8>) {
    for (node, stable_point) in &topology.marked_at {
        into.extend_from_slice(&node.0.to_le_bytes());
        into.extend_from_slice(&stable_point.0.to_le_bytes());
    }
}

fn read_marks(reader: &mut Reader<'_>, topology: &mut Topology) -> Option<()> {
    while !reader.is_empty() {
        topology.marked_at.insert(NodeId(reader.u128()?), Hlc(reader.u64()?));
    }
    Some(())
}

fn write_stale_nodes(topology: &Topology, into: &mut Vec<u8>) {
    into.extend_from_slice(&topology.stale_version.to_le_bytes());
    into.extend_from_slice(&(topology.stale.len() as u16).to_le_bytes()); // at most 2 * MAX_NODES
    for (node, stale) in &topology.stale {
        into.extend_from_slice(&node.0.to_le_bytes());
        into.extend_from_slice(&stale.marked_in.0.to_le_bytes());
        into.extend_from_slice(&stale.returning_since.unwrap_or(0).to_le_bytes());
    }
}

fn read_stale_nodes(reader: &mut Reader<'_>, topology: &mut Topology) -> Option<()> {
    topology.stale_version = reader.u64().filter(|version| *version > 0)?;
    for _ in 0..reader.u16()? {
        let node = NodeId(reader.u128()?);
        let marked_in = Cycle(reader.u64()?);
        let returning_since = Some(reader.u64()?).filter(|version| *version > 0);
        topology.stale.insert(node, StaleNode { marked_in, returning_since });
    }
    Some(())
}

fn read_all_counts(reader: &mut Reader<'_>, topology: &mut Topology) -> Option<()> {
    topology.sized_since = reader.u64()?;
    topology.counts = read_counts(reader)?;
    if let Some(change) = &mut topology.change {
        change.counts = read_counts(reader)?;
    }
    Some(())
}

fn write_counts(counts: &ReplicaCounts, into: &mut Vec<u8>) {
    into.extend_from_slice(&(counts.len() as u32).to_le_bytes()); // at most 4096
    for (keyspace, n) in counts {
        into.extend_from_slice(&keyspace.0.to_le_bytes());
        into.push(*n);
    }
}

fn read_counts(reader: &mut Reader<'_>) -> Option<ReplicaCounts> {
    let mut counts = ReplicaCounts::new();
    for _ in 0..reader.u32()? {
        let keyspace = KeyspaceId(reader.u32()?);
        counts.insert(keyspace, reader.u8().filter(|n| (1..=MAX_REPLICAS).contains(n))?);
    }
    Some(counts)
}

fn read_filled(reader: &mut Reader<'_>) -> Option<BTreeMap<NodeId, BTreeSet<Subpartition>>> {
    let count = usize::from(reader.u16()?);
    let mut filled = BTreeMap::new();
    for _ in 0..Some(count).filter(|count| *count <= MAX_NODES)? {
        let node = NodeId(reader.u128()?);
        filled.insert(node, read_partitions(reader)?);
    }
    Some(filled)
}

impl TopologyChange for Command {
    fn encode_change(&self) -> Vec<u8> {
        let mut encoded = Vec::new();
        self.encode(&mut encoded);
        encoded
    }
}

impl Command {
    pub fn encode(&self, into: &mut Vec<u8>) {
        let (kind, epoch) = match self {
            Command::Begin { target, lost, counts } => {
                into.push(1);
                write_placement_table(target, into);
                write_nodes(lost, into);
                return write_counts(counts, into);
            }
            Command::Filled { epoch, .. } => (2, epoch),
            Command::Finish { epoch } => (3, epoch),
            Command::Cancel { epoch } => (4, epoch),
            Command::Region(command) => {
                into.push(COMMAND_REGION);
                return command.write(into);
            }
            Command::Stale { node, step } => return write_stale_step(*node, *step, into),
        };
        into.push(kind);
        into.extend_from_slice(&epoch.0.to_le_bytes());
        if let Command::Filled { node, partitions, .. } = self {
            into.extend_from_slice(&node.0.to_le_bytes());
            write_partitions(partitions, into);
        }
    }

    pub fn decode(bytes: &[u8]) -> Option<Command> {
        let mut reader = Reader::new(bytes);
        let command = match reader.u8()? {
            1 => Command::Begin {
                target: read_placement_table(&mut reader)?,
                lost: read_nodes(&mut reader)?,
                counts: read_counts(&mut reader)?,
            },
            2 => Command::Filled {
                epoch: Epoch(reader.u64()?),
                node: NodeId(reader.u128()?),
                partitions: read_partitions(&mut reader)?,
            },
            3 => Command::Finish { epoch: Epoch(reader.u64()?) },
            4 => Command::Cancel { epoch: Epoch(reader.u64()?) },
            COMMAND_REGION => Command::Region(RegionCommand::read(&mut reader)?),
            kind @ 5..=7 => Command::Stale {
                node: NodeId(reader.u128()?),
                step: match kind {
                    5 => StaleStep::MarkAbsent(Cycle(reader.u64()?)),
                    6 => StaleStep::BeginReturn,
                    _ => StaleStep::EndReturn(reader.u64()?),
                },
            },
            _ => return None,
        };
        reader.is_empty().then_some(command)
    }
}

impl StaleMark {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = [&[ENTRY_MARK][..], &self.node.0.to_le_bytes()].concat();
        self.horizon.write(&mut bytes);
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<StaleMark> {
        let mut reader = Reader::new(bytes.strip_prefix(&[ENTRY_MARK])?);
        let mark = StaleMark { node: NodeId(reader.u128()?), horizon: Horizon::read(&mut reader)? };
        reader.is_empty().then_some(mark)
    }
}

fn write_stale_step(node: NodeId, step: StaleStep, into: &mut Vec<u8>) {
    let (kind, number) = match step {
        StaleStep::MarkAbsent(cycle) => (5, Some(cycle.0)),
        StaleStep::BeginReturn => (6, None),
        StaleStep::EndReturn(since) => (7, Some(since)),
    };
    into.push(kind);
    into.extend_from_slice(&node.0.to_le_bytes());
    into.extend(number.into_iter().flat_map(u64::to_le_bytes));
}

fn write_placement_table(table: &PlacementTable, into: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    table.encode(&mut bytes);
    into.extend_from_slice(&(bytes.len() as u32).to_le_bytes()); // at most 2 MiB
    into.extend_from_slice(&bytes);
}

fn read_placement_table(reader: &mut Reader<'_>) -> Option<PlacementTable> {
    let len = reader.u32()? as usize;
    PlacementTable::decode(reader.take(len)?).ok()
}

fn write_nodes(nodes: &BTreeSet<NodeId>, into: &mut Vec<u8>) {
    into.extend_from_slice(&(nodes.len() as u32).to_le_bytes()); // at most 4 * MAX_NODES
    nodes.iter().for_each(|node| into.extend_from_slice(&node.0.to_le_bytes()));
}

fn read_nodes(reader: &mut Reader<'_>) -> Option<BTreeSet<NodeId>> {
    let count = reader.u32()?;
    let mut nodes = BTreeSet::new();
    for _ in 0..count {
        nodes.insert(NodeId(reader.u128()?));
    }
    Some(nodes)
}

fn write_partitions(partitions: &BTreeSet<Subpartition>, into: &mut Vec<u8>) {
    into.extend_from_slice(&(partitions.len() as u16).to_le_bytes()); // at most 2^15
    let splits = partitions.first().map_or(0, |first| first.splits()); // all are of one table
    into.push(splits);
    for subpartition in partitions {
        into.extend_from_slice(&(subpartition.index(splits) as u16).to_le_bytes()); // below 2^15
    }
}

fn read_partitions(reader: &mut Reader<'_>) -> Option<BTreeSet<Subpartition>> {
    let count = usize::from(reader.u16()?);
    let splits = reader.u8().filter(|splits| *splits <= MAX_SPLITS)?;
    (0..count).map(|_| Some(Subpartition::from_index(reader.u16()?, splits))).collect()
}
