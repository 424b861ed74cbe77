//! Prints the files of a data directory that are not part of an engine.

use std::fmt;
use std::path::Path;

use coronet_lsm::env::PAGE_BYTES;
use coronet_lsm::inspect::Finding;
use coronet_ring::gossip::member::{Member, MemberStatus};
use coronet_ring::gossip::snapshot::Snapshot;
use coronet_ring::keyspace::KeyspaceDefinition;
use coronet_ring::{Conflicts, PlacementTable, Topology};
use coronet_server::data_dir::migrate::Converted;
use coronet_server::data_dir::{FileError, Identity};
use coronet_server::inspect::{Content, FileKind};
use coronet_text::format_count;
use serde::Serialize;

use super::engine::has_only_zeros;
use super::time::format_utc;
use crate::offline::Output;

/// The start of the first item of each file.
#[derive(Serialize)]
struct FileHeader {
    file: String,
    kind: &'static str,
    format: u32,
}

impl FileHeader {
    fn new(file: &Path, kind: FileKind) -> Self {
        FileHeader {
            file: file.display().to_string(),
            kind: kind.description(),
            format: kind.version(),
        }
    }
}

impl fmt::Display for FileHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}, format {}", self.file, self.kind, self.format)
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum Item {
    Identity {
        #[serde(flatten)]
        header: FileHeader,
        node: String,
        incarnation: String,
        partitions: u32,
        data_cores: u16,
        generation: u64,
    },
    CleanShutdown {
        #[serde(flatten)]
        header: FileHeader,
        incarnation: String,
        at_micros: u64,
        at: String,
    },
    TopologyLog {
        #[serde(flatten)]
        header: FileHeader,
        node: String,
    },
    Horizon {
        #[serde(flatten)]
        header: FileHeader,
        cycle: u64,
        stable_point: String,
    },
    MaskSecret {
        #[serde(flatten)]
        header: FileHeader,
        drawn_at: String,
    },
    Converted {
        #[serde(flatten)]
        header: FileHeader,
        from_release: &'static str,
    },
    View {
        #[serde(flatten)]
        header: FileHeader,
        cluster: String,
        bootstrap_settings: String,
        seen_by: String,
    },
    Member(MemberItem),
    Keyspace(KeyspaceItem),
    Placement {
        epoch: u64,
        partitions: u32,
        replicas: u8,
    },
    Placed {
        placed: String,
        rack: String,
        weight: u32,
    },
    Partition {
        partition: u16,
        nodes: Vec<String>,
    },
}

#[derive(Serialize)]
struct MemberItem {
    member: String,
    status: &'static str,
    incarnation: String,
    clients: String,
    peers: String,
    rack: String,
    weight: u32,
    cores: u16,
    generation: u64,
    version: u64,
}

#[derive(Serialize)]
struct KeyspaceItem {
    keyspace: String,
    id: String,
    version: u64,
    author: String,
    dropped: bool,
    n: u8,
    r: u8,
    w: u8,
    conflicts: &'static str,
    options: Vec<(String, String)>,
}

/// Prints the content of a file, or returns its damage.
pub fn dump_file(file: &Path, bytes: &[u8], out: &mut Output) -> Vec<Finding> {
    let kind = FileKind::from_magic(bytes).or_else(|| FileKind::from_path(file));
    if bytes.starts_with(Converted::MAGIC) || (kind.is_none() && Converted::is_named_by(file)) {
        return dump_conversion_record(file, bytes, out);
    }
    let content = match kind {
        Some(kind) => read_content(kind, bytes),
        None => Err(describe_foreign_file(bytes)),
    };
    match content {
        Ok(content) => {
            emit_content(file, &content, &mut |mut item| {
                if let Item::View { header, .. } = &mut item {
                    header.format = FileKind::ClusterView.version_of(bytes);
                }
                out.print(&item, || item.format_text());
            });
            Vec::new()
        }
        Err(finding) => vec![finding],
    }
}

fn dump_conversion_record(file: &Path, bytes: &[u8], out: &mut Output) -> Vec<Finding> {
    let findings = check_conversion_record(bytes);
    if findings.is_empty() {
        let file = file.display().to_string();
        let header =
            FileHeader { file, kind: Converted::DESCRIPTION, format: Converted::VERSION.into() };
        let item = Item::Converted { header, from_release: "57a38a05" };
        out.print(&item, || item.format_text());
    }
    findings
}

pub fn check_conversion_record(bytes: &[u8]) -> Vec<Finding> {
    Converted::parse(bytes).err().map(to_finding).into_iter().collect()
}

fn to_finding(FileError { offset, kind }: FileError) -> Finding {
    Finding { offset, what: kind.to_string() }
}

pub fn read_content(kind: FileKind, bytes: &[u8]) -> Result<Content, Finding> {
    kind.read(bytes).map_err(to_finding)
}

/// Describes a file whose magic bytes and name are both unknown.
fn describe_foreign_file(bytes: &[u8]) -> Finding {
    let engine = [("wal", &b"CRNTLOG\0"[..]), ("manifest", b"CRNTMAN\0")];
    let verb = engine.into_iter().find(|(_, magic)| bytes.starts_with(magic));
    let what = if bytes.is_empty() {
        "is empty".to_owned()
    } else if has_only_zeros(bytes) {
        "contains only zeros".to_owned()
    } else if bytes.starts_with(b"CORONETK") {
        "has the keyspaces of an older release: start coronetd on its data directory to convert it \
         (see docs/UPGRADING.md)"
            .to_owned()
    } else if let Some((verb, _)) = verb {
        format!("is a file of an engine: read it with `coronet {verb} dump`")
    } else if bytes.len() >= PAGE_BYTES
        && bytes[bytes.len() - PAGE_BYTES..].starts_with(b"CORTABLE")
    {
        "is an SSTable: read it with `coronet sst dump`".to_owned()
    } else {
        let names = FileKind::ALL.map(FileKind::name).join(", ") + ", " + Converted::FILE_NAME;
        format!("is none of the files {names} of a data directory: check the path")
    };
    Finding { offset: 0, what }
}

fn emit_content(file: &Path, content: &Content, emit: &mut impl FnMut(Item)) {
    match content {
        Content::Identity(identity) => emit(Item::from_identity(file, identity)),
        Content::CleanShutdown(shutdown) => emit(Item::CleanShutdown {
            header: FileHeader::new(file, FileKind::CleanShutdown),
            incarnation: shutdown.incarnation.to_string(),
            at_micros: shutdown.at_micros,
            at: format_utc(shutdown.at_micros),
        }),
        Content::Horizon(horizon) => emit(Item::Horizon {
            header: FileHeader::new(file, FileKind::Horizon),
            cycle: horizon.cycle.0,
            stable_point: format_utc(horizon.stable_point.micros()),
        }),
        Content::MaskSecret { drawn_at } => emit(Item::MaskSecret {
            header: FileHeader::new(file, FileKind::MaskSecret),
            drawn_at: format_utc(*drawn_at),
        }),
        Content::TopologyLog(node) => emit(Item::TopologyLog {
            header: FileHeader::new(file, FileKind::TopologyLog),
            node: node.to_string(),
        }),
        Content::ClusterView(view, topology) => {
            emit_view(file, view, topology.as_deref().map(Topology::table), emit);
        }
    }
}

fn emit_view(
    file: &Path,
    view: &Snapshot,
    table: Option<&PlacementTable>,
    emit: &mut impl FnMut(Item),
) {
    emit(Item::View {
        header: FileHeader::new(file, FileKind::ClusterView),
        cluster: format!("{:032x}", view.cluster.cluster_id),
        bootstrap_settings: format!("{:016x}", view.cluster.bootstrap_hash),
        seen_by: view.from.to_string(),
    });
    view.delta.members.iter().for_each(|member| emit(Item::from_member(member)));
    view.delta.keyspaces.iter().for_each(|keyspace| emit(Item::from_keyspace(keyspace)));
    let Some(table) = table else { return };
    emit(Item::Placement {
        epoch: table.epoch().0,
        partitions: table.subpartition_count(),
        replicas: table.max_replicas(),
    });
    for node in table.nodes() {
        emit(Item::Placed {
            placed: node.id.to_string(),
            rack: node.rack.clone(),
            weight: node.weight,
        });
    }
    for (partition, subpartition) in (0..).zip(table.subpartitions()) {
        let nodes = table.preference_list(subpartition, table.max_replicas());
        let nodes = nodes.iter().map(ToString::to_string).collect();
        emit(Item::Partition { partition, nodes });
    }
}

impl Item {
    fn from_identity(file: &Path, identity: &Identity) -> Self {
        Item::Identity {
            header: FileHeader::new(file, FileKind::Identity),
            node: identity.node_id.to_string(),
            incarnation: identity.incarnation.to_string(),
            partitions: identity.partitions,
            data_cores: identity.cores,
            generation: identity.generation,
        }
    }

    fn from_member(member: &Member) -> Self {
        Item::Member(MemberItem {
            member: member.id.to_string(),
            status: match member.status {
                MemberStatus::Joining => "joining",
                MemberStatus::Up => "up",
                MemberStatus::Leaving => "leaving",
                MemberStatus::Left => "left",
                MemberStatus::Stuck => "stuck",
            },
            incarnation: member.incarnation.to_string(),
            clients: member.client_address.clone(),
            peers: member.peer_address.clone(),
            rack: member.rack.clone(),
            weight: member.weight,
            cores: member.cores,
            generation: member.version.generation,
            version: member.version.with_run(0).revision,
        })
    }

    fn from_keyspace(keyspace: &KeyspaceDefinition) -> Self {
        Item::Keyspace(KeyspaceItem {
            keyspace: keyspace.name.clone(),
            id: keyspace.id().to_string(),
            version: keyspace.version,
            author: keyspace.author.to_string(),
            dropped: keyspace.dropped,
            n: keyspace.n,
            r: keyspace.r,
            w: keyspace.w,
            conflicts: match keyspace.conflicts {
                Conflicts::Siblings => "siblings",
                Conflicts::LastWriteWins => "lww",
            },
            options: keyspace.options.clone(),
        })
    }

    fn format_text(&self) -> String {
        match self {
            Item::Identity { header, node, incarnation, partitions, data_cores, generation } => {
                format!(
                    "{header}\n  node {node}\n  incarnation {incarnation}\n  {partitions} \
                     partitions\n  {}\n  generation {generation}: the engines \
                     are in gen-{generation:06}",
                    format_count(data_cores, "data core")
                )
            }
            Item::CleanShutdown { header, incarnation, at_micros, at } => format!(
                "{header}\n\x20 incarnation {incarnation}\n\x20 stopped at \
                 {at} ({at_micros} microseconds since the Unix epoch)"
            ),
            Item::TopologyLog { header, node } => {
                format!("{header}\n  stored by node {node}")
            }
            Item::Horizon { header, cycle, stable_point } => {
                format!("{header}\n  cycle {cycle}\n  stable point {stable_point}")
            }
            Item::MaskSecret { header, drawn_at } => format!("{header}\n  drawn at {drawn_at}"),
            Item::Converted { header, from_release } => {
                format!("{header}\n  converted from release {from_release}")
            }
            Item::View { header, cluster, bootstrap_settings, seen_by } => format!(
                "{header}\n\x20 cluster {cluster}\n\x20 bootstrap settings \
                 {bootstrap_settings}\n\x20 seen by node {seen_by}"
            ),
            Item::Member(member) => member.format_text(),
            Item::Keyspace(keyspace) => keyspace.format_text(),
            Item::Placement { epoch, partitions, replicas } => {
                format!(
                    "  placement of epoch {epoch}: {partitions} partitions, {} \
                     each",
                    format_count(replicas, "replica")
                )
            }
            Item::Placed { placed, rack, weight } => {
                format!("    node {placed} on rack {rack:?}, weight {weight}")
            }
            Item::Partition { partition, nodes } => {
                format!("    partition {partition}: {}", nodes.join(" "))
            }
        }
    }
}

impl MemberItem {
    fn format_text(&self) -> String {
        format!(
            "  member {}: {}, incarnation {}, clients at {}, peers at {}, rack {:?}, weight {}, \
             {}, generation {}, version {}",
            self.member,
            self.status,
            self.incarnation,
            self.clients,
            self.peers,
            self.rack,
            self.weight,
            format_count(self.cores, "data core"),
            self.generation,
            self.version
        )
    }
}

impl KeyspaceItem {
    fn format_text(&self) -> String {
        let options: String =
            self.options.iter().map(|(name, value)| format!(" {name}={value}")).collect();
        format!(
            "  keyspace {} ({}): n={} r={} w={} conflicts={}{options}, version {} by node {}{}",
            self.keyspace,
            self.id,
            self.n,
            self.r,
            self.w,
            self.conflicts,
            self.version,
            self.author,
            if self.dropped { ", dropped" } else { "" }
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_files_are_described() {
        let mut table = vec![1; 2 * PAGE_BYTES];
        table[PAGE_BYTES..PAGE_BYTES + 8].copy_from_slice(b"CORTABLE");
        for (bytes, words) in [
            (&b""[..], "is empty"),
            (&[0; 9], "only zeros"),
            (b"CRNTLOG\0", "coronet wal dump"),
            (b"CRNTMAN\0", "coronet manifest dump"),
            (&table, "coronet sst dump"),
            (
                b"#!/bin/sh",
                "node, clean_shutdown, cluster, topology, horizon, mask_secret, converted of",
            ),
        ] {
            let Finding { offset, what } = describe_foreign_file(bytes);
            assert_eq!(offset, 0);
            assert!(what.contains(words), "{what}");
        }
    }
}
