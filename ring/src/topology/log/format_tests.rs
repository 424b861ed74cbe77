//! Fixed bytes of the topology, its commands, and the messages and the state of its log.

use noraft::{ClusterConfig, Log, LogEntries, LogEntry, LogIndex, LogPosition, Message, Term};

use super::codec::{Payloads, StoredState, WireMessage, decode_state, encode_state};
use super::report::{Memory, PendingCommand, Report};
use crate::fixed_bytes::pin_bytes;
use crate::keyspace::KeyspaceDefinition;
use crate::placement::create_table;
use crate::region::RegionId;
use crate::region::partners::{Partner, RegionCommand, Regions};
use crate::topology::codec::{decode_creation, encode_creation};
use crate::topology::{
    Change, ClusterVersion, Command, Stage, StaleMark, StaleNode, StaleStep, Topology, VersionRaise,
};
use crate::{
    Conflicts, Cycle, Epoch, Hlc, Horizon, KeyspaceId, NodeId, PlacedNode, PlacementTable,
    Subpartition,
};

fn build_table() -> PlacementTable {
    let node = |id| PlacedNode { id: NodeId(id), rack: format!("rack-{id}"), weight: 3 };
    create_table(Epoch(1), 4, 3, vec![node(1), node(2)]).unwrap()
}

fn build_partner() -> Partner {
    Partner { name: "west".into(), addresses: "west:4720".into(), floor: Cycle(30) }
}

/// Has a value in each field, and so all extensions.
fn build_topology(stage: Stage) -> Topology {
    let mut topology = Topology::first(build_table());
    topology.origin = 2;
    topology.version = 9;
    topology.placed_since = 8;
    topology.compatible_since = 7;
    topology.sized_since = 6;
    topology.counts = [(KeyspaceId(17), 1)].into();
    topology.change = Some(Change {
        stage,
        other: build_table().split_into(8).unwrap().with_epoch(Epoch(5)),
        counts: [(KeyspaceId(17), 2)].into(),
        lost: [NodeId(10)].into(),
    });
    topology.removed = [NodeId(11)].into();
    topology.stale =
        [(NodeId(12), StaleNode { marked_in: Cycle(13), returning_since: Some(14) })].into();
    topology.stale_version = 15;
    topology.regions = Regions {
        partners: [(RegionId(16), build_partner())].into(),
        removed: [RegionId(18)].into(),
        cleared_before: Cycle(19),
        paired_since: 20,
        version: 21,
    };
    topology
}

fn assert_fixed_bytes(name: &str, topology: Topology) {
    let mut bytes = Vec::new();
    topology.encode(&mut bytes);
    assert_eq!(Topology::decode(&pin_bytes(name, &bytes)), Ok(topology));
}

#[test]
fn topology_has_fixed_bytes() {
    let filled = [(NodeId(1), [Subpartition::from_index(3, 1)].into())].into();
    for (name, topology) in [
        ("first", Topology::first(build_table())),
        ("filling", build_topology(Stage::Filling { filled })),
        ("settling", build_topology(Stage::Settling)),
    ] {
        assert_fixed_bytes(&format!("topology.{name}"), topology);
    }
}

#[test]
fn commands_have_fixed_bytes() {
    let epoch = Epoch(2);
    let node = NodeId(3);
    let counts = [(KeyspaceId(17), 2)].into();
    let partitions = [Subpartition::from_index(5, 1)].into();
    let floors = [(RegionId(6), Cycle(7))].into();
    for (name, command) in [
        ("begin", Command::Begin { target: build_table(), lost: [node].into(), counts }),
        ("filled", Command::Filled { epoch, node, partitions }),
        ("finish", Command::Finish { epoch }),
        ("cancel", Command::Cancel { epoch }),
        ("mark_absent", Command::Stale { node, step: StaleStep::MarkAbsent(Cycle(4)) }),
        ("begin_return", Command::Stale { node, step: StaleStep::BeginReturn }),
        ("end_return", Command::Stale { node, step: StaleStep::EndReturn(4) }),
        ("add_region", Command::Region(RegionCommand::Add(RegionId(6), build_partner()))),
        ("remove_region", Command::Region(RegionCommand::Remove(RegionId(6)))),
        ("clear", Command::Region(RegionCommand::Clear { before: Cycle(8), floors })),
    ] {
        let mut bytes = Vec::new();
        command.encode(&mut bytes);
        let bytes = pin_bytes(&format!("topology.command.{name}"), &bytes);
        assert_eq!(Command::decode(&bytes), Some(command));
    }
}

#[test]
fn stale_mark_has_fixed_bytes() {
    let horizon = Horizon { cycle: Cycle(4), stable_point: Hlc(5) };
    let mark = StaleMark { node: NodeId(2), horizon };
    assert_eq!(StaleMark::decode(&pin_bytes("topology.mark", &mark.encode())), Some(mark));
    let marked = Topology::first(build_table()).apply_mark(mark).unwrap();
    assert_fixed_bytes("topology.marked", marked);
}

#[test]
fn creation_and_later_log_have_fixed_bytes() {
    let first = Topology::first(build_table());
    let raise = VersionRaise { to: ClusterVersion(2), placed_since: first.placed_since };
    let definition = KeyspaceDefinition {
        name: "carts".into(),
        version: 1,
        author: NodeId(10),
        dropped: false,
        n: 3,
        r: 1,
        w: 2,
        conflicts: Conflicts::Siblings,
        options: vec![("ttl".into(), "90s".into())],
    };
    let creation = pin_bytes("topology.creation", &encode_creation(&definition));
    assert_eq!(decode_creation(&creation).as_ref(), Some(&definition));
    let created = first.apply_raise(raise).apply_creation(definition).unwrap();
    let refounded = created.refound(NodeId(2)).unwrap();
    assert_fixed_bytes("topology.refounded", refounded);
}

fn build_config() -> ClusterConfig {
    let [voters, new_voters, non_voters] = [1, 2, 3].map(|id| [noraft::NodeId::new(id)].into());
    ClusterConfig { voters, new_voters, non_voters }
}

fn build_entries() -> (LogEntries, Payloads) {
    let mut entries = LogEntries::new(LogPosition::new(Term::new(4), LogIndex::new(5)));
    entries.push(LogEntry::Term(Term::new(6)));
    entries.push(LogEntry::ClusterConfig(build_config()));
    entries.push(LogEntry::Command);
    (entries, [(8, b"command".to_vec())].into())
}

fn build_report() -> Report {
    Report {
        founding: 10,
        memory: Memory::CatchingUp,
        is_deciding: true,
        config: build_config(),
        config_at: LogPosition::new(Term::new(11), LogIndex::new(12)),
        stalled_at: Some(13),
        pending: Some(PendingCommand { epoch: Some(Epoch(14)), description: "join".into() }),
        withdrawn: Some(Epoch(15)),
    }
}

#[test]
fn messages_have_fixed_bytes() {
    let from = noraft::NodeId::new(1);
    let term = Term::new(9);
    let (entries, commands) = build_entries();
    let last_position = entries.last_position();
    let append = Message::AppendEntriesCall { from, term, commit_index: LogIndex::new(7), entries };
    let snapshot = WireMessage::Snapshot {
        call: append.clone(),
        position: last_position,
        config: build_config(),
        topology: Box::new(Topology::first(build_table())),
    };
    let raft = |message| WireMessage::Raft(message, commands.clone());
    for (name, message) in [
        ("request_vote", raft(Message::RequestVoteCall { from, term, last_position })),
        ("vote", raft(Message::RequestVoteReply { from, term, vote_granted: true })),
        ("append", raft(append)),
        ("appended", raft(Message::AppendEntriesReply { from, term, last_position })),
        ("snapshot", snapshot),
        ("propose", WireMessage::Propose(b"command".to_vec())),
        ("take_over", WireMessage::TakeOver),
        ("report", WireMessage::Report(build_report())),
        ("acknowledged", WireMessage::Acknowledged(last_position)),
        ("readmit", WireMessage::Readmit(term)),
    ] {
        let bytes = pin_bytes(&format!("topology.log.{name}"), &message.encode());
        assert_eq!(WireMessage::decode(&bytes, from).unwrap().encode(), bytes);
    }
}

#[test]
fn stored_state_has_fixed_bytes() {
    let (entries, commands) = build_entries();
    let state = StoredState {
        node: NodeId(10),
        has_forgotten: true,
        term: Term::new(9),
        voted_for: Some(noraft::NodeId::new(2)),
        log: Log::new(build_config(), entries),
        commands,
        snapshot: Some(Topology::first(build_table())),
    };
    let bytes = pin_bytes("topology.log.state", &encode_state(&state));
    assert_eq!(encode_state(&decode_state(&bytes).unwrap()), bytes);
}
