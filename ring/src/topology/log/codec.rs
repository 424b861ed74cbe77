//! Messages and the stored state of the topology log, little endian.
//!
//! Message: kind 1, then
//!
//! | kind | content |
//! |---|---|
//! | 1 request a vote | term 8, last position |
//! | 2 vote | term 8, granted 1 |
//! | 3 append | term 8, commit index 8, entries |
//! | 4 appended | term 8, last position |
//! | 5 snapshot | term 8, commit index 8, position, voters, topology |
//! | 6 propose | a command |
//! | 7 take over | |
//! | 8 report | founding 8, memory 1, deciding 1, voters, position, stalled at 8, withdrawn epoch 8, pending epoch 8 (each 0 for none), description of what is pending (length 2) |
//! | 9 acknowledged | position |
//! | 10 readmit | term 8 |
//!
//! The sender is that of the enclosing message. Stored state, format 1: version 1, node 16,
//! forgotten 1, term 8, vote (0, or 1 and an id 8), voters and entries of the topology log,
//! topology before the first entry (0, or 1 and the document).
//!
//! Position: term 8, index 8. Voters: present and next ones and listeners, each a count 1 and ids
//! 8. Entries: position before them, count 2, and for each a kind 1 with a term 8 (1), voters (2),
//! or a command (3: length 4, bytes).

use std::collections::{BTreeMap, BTreeSet};

use noraft::{ClusterConfig, Log, LogEntries, LogEntry, LogIndex, LogPosition, Message, Term};

use super::super::codec::decode_creation;
use super::super::document::{Command, StaleMark, Topology};
use super::report::{Memory, PendingCommand, Report};
use crate::bytes::{Reader, read_text, write_text};
use crate::ids::{Epoch, NodeId};
use crate::topology::VersionRaise;

/// Format version of the stored state, its first byte.
pub const STATE_VERSION: u8 = 1;
/// Above every real term or index; prevents sums of damaged numbers from overflowing.
const MAX_TERM_OR_INDEX: u64 = 1 << 48;
/// Most ids in each set of a configuration: voters, next voters and listeners.
const MAX_VOTERS: usize = 64;
const MAX_DESCRIPTION_BYTES: usize = 255;

/// Encoded commands by log index.
pub(super) type Payloads = BTreeMap<u64, Vec<u8>>;

#[derive(Debug, Clone, PartialEq)]
pub(super) enum WireMessage {
    /// A Raft message and the commands of its entries.
    Raft(Message, Payloads),
    /// Replaces the start of the receiver's log. `call` carries the sender's term.
    Snapshot {
        call: Message,
        position: LogPosition,
        config: ClusterConfig,
        topology: Box<Topology>,
    },
    /// An encoded command for the leader.
    Propose(Vec<u8>),
    /// The sender leads and is about to leave: the receiver should lead.
    TakeOver,
    Report(Report),
    /// The receiver has acknowledged this index to the leader of this term.
    Acknowledged(LogPosition),
    /// The leader of this term has committed a configuration without the receiver.
    Readmit(Term),
}

pub(super) struct StoredState {
    pub node: NodeId,
    pub has_forgotten: bool,
    pub term: Term,
    pub voted_for: Option<noraft::NodeId>,
    pub log: Log,
    pub commands: Payloads,
    /// The topology at the beginning of the log.
    pub snapshot: Option<Topology>,
}

/// Encodes a Raft message; `None` if a snapshot has replaced one of its commands. Entries beyond
/// `max_bytes` are left for a later message.
pub(super) fn encode_raft(
    message: &Message,
    commands: &Payloads,
    max_bytes: usize,
) -> Option<Vec<u8>> {
    let kind = match message {
        Message::RequestVoteCall { .. } => 1,
        Message::RequestVoteReply { .. } => 2,
        Message::AppendEntriesCall { .. } => 3,
        Message::AppendEntriesReply { .. } => 4,
    };
    let mut into = vec![kind];
    put_u64(message.term().get(), &mut into);
    match message {
        Message::RequestVoteCall { last_position, .. }
        | Message::AppendEntriesReply { last_position, .. } => {
            write_position(*last_position, &mut into);
        }
        Message::RequestVoteReply { vote_granted, .. } => into.push(u8::from(*vote_granted)),
        Message::AppendEntriesCall { commit_index, entries, .. } => {
            put_u64(commit_index.get(), &mut into);
            write_entries(entries, commands, max_bytes, &mut into)?;
        }
    }
    Some(into)
}

impl WireMessage {
    /// Encodes without a size limit; [`encode_raft`] bounds Raft messages.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            WireMessage::Raft(message, commands) => {
                encode_raft(message, commands, usize::MAX).unwrap_or_default()
            }
            WireMessage::Snapshot { call, position, config, topology } => {
                let mut into = vec![5];
                put_u64(call.term().get(), &mut into);
                let commit = match call {
                    Message::AppendEntriesCall { commit_index, .. } => commit_index.get(),
                    _ => 0,
                };
                put_u64(commit, &mut into);
                write_position(*position, &mut into);
                write_config(config, &mut into);
                topology.encode(&mut into);
                into
            }
            WireMessage::Propose(command) => [&[6], command.as_slice()].concat(),
            WireMessage::TakeOver => vec![7],
            WireMessage::Report(report) => encode_report(report),
            WireMessage::Acknowledged(position) => {
                let mut into = vec![9];
                write_position(*position, &mut into);
                into
            }
            WireMessage::Readmit(term) => [&[10][..], &term.get().to_le_bytes()].concat(),
        }
    }

    pub fn term(&self) -> Option<Term> {
        match self {
            WireMessage::Raft(call, _) | WireMessage::Snapshot { call, .. } => Some(call.term()),
            WireMessage::Acknowledged(position) => Some(position.term),
            WireMessage::Readmit(term) => Some(*term),
            WireMessage::Propose(_) | WireMessage::TakeOver | WireMessage::Report(_) => None,
        }
    }

    /// Decodes a message sent by `from`; `None` if it is malformed.
    pub fn decode(bytes: &[u8], from: noraft::NodeId) -> Option<WireMessage> {
        let mut reader = Reader::new(bytes);
        let kind = reader.u8()?;
        match kind {
            6 => return Some(WireMessage::Propose(reader.rest().to_vec())),
            7 => return reader.is_empty().then_some(WireMessage::TakeOver),
            8 => return read_report(&mut reader).map(WireMessage::Report),
            9 => return read_position(&mut reader).map(WireMessage::Acknowledged),
            10 => return read_number(&mut reader).map(Term::new).map(WireMessage::Readmit),
            _ => {}
        }
        let term = Term::new(read_number(&mut reader)?);
        let mut payloads = Payloads::new();
        let message = match kind {
            1 => {
                Message::RequestVoteCall { from, term, last_position: read_position(&mut reader)? }
            }
            2 => Message::RequestVoteReply { from, term, vote_granted: reader.u8()? != 0 },
            3 => {
                let commit_index = LogIndex::new(read_number(&mut reader)?);
                let entries = read_entries(&mut reader, &mut payloads)?;
                Message::AppendEntriesCall { from, term, commit_index, entries }
            }
            4 => Message::AppendEntriesReply {
                from,
                term,
                last_position: read_position(&mut reader)?,
            },
            5 => {
                let commit_index = LogIndex::new(read_number(&mut reader)?);
                let position = read_position(&mut reader)?;
                let config = read_config(&mut reader)?;
                let topology = Box::new(Topology::decode(reader.rest()).ok()?);
                let entries = LogEntries::new(position);
                let call = Message::AppendEntriesCall { from, term, commit_index, entries };
                return Some(WireMessage::Snapshot { call, position, config, topology });
            }
            _ => return None,
        };
        reader.is_empty().then_some(WireMessage::Raft(message, payloads))
    }
}

/// For the fuzzer: decodes the bytes as a message, and as each kind of entry.
///
/// # Panics
/// If a message changes when it is encoded and decoded again.
pub fn check_message(bytes: &[u8]) {
    let from = noraft::NodeId::new(1);
    if let Some(encoded) = WireMessage::decode(bytes, from).map(|message| message.encode()) {
        assert_eq!(WireMessage::decode(&encoded, from).map(|it| it.encode()), Some(encoded));
    }
    let _ = (Command::decode(bytes), StaleMark::decode(bytes));
    let _ = (VersionRaise::decode(bytes), decode_creation(bytes));
}

fn encode_report(report: &Report) -> Vec<u8> {
    let mut into = vec![8];
    put_u64(report.founding, &mut into);
    into.extend([report.memory as u8, report.is_deciding.into()]);
    write_config(&report.config, &mut into);
    write_position(report.config_at, &mut into);
    put_u64(report.stalled_at.unwrap_or(0), &mut into);
    let pending = report.pending.as_ref();
    for epoch in [report.withdrawn, pending.and_then(|it| it.epoch)] {
        put_u64(epoch.map_or(0, |epoch| epoch.0), &mut into);
    }
    write_text(pending.map_or("", |it| &it.description), &mut into);
    into
}

/// Later releases may append fields.
fn read_report(reader: &mut Reader<'_>) -> Option<Report> {
    let unless_zero = |number: u64| (number > 0).then_some(number);
    Some(Report {
        founding: reader.u64()?,
        memory: *[Memory::Intact, Memory::Lost, Memory::CatchingUp]
            .get(usize::from(reader.u8()?))?,
        is_deciding: reader.u8()? != 0,
        config: read_config(reader)?,
        config_at: read_position(reader)?,
        stalled_at: unless_zero(reader.u64()?),
        withdrawn: unless_zero(reader.u64()?).map(Epoch),
        pending: Some(PendingCommand {
            epoch: unless_zero(reader.u64()?).map(Epoch),
            description: read_text(reader, MAX_DESCRIPTION_BYTES)?,
        })
        .filter(|pending| !pending.description.is_empty()),
    })
}

pub(super) fn encode_state(state: &StoredState) -> Vec<u8> {
    let mut into = vec![STATE_VERSION];
    into.extend_from_slice(&state.node.0.to_le_bytes());
    into.push(u8::from(state.has_forgotten));
    put_u64(state.term.get(), &mut into);
    into.push(u8::from(state.voted_for.is_some()));
    state.voted_for.iter().for_each(|id| put_u64(id.get(), &mut into));
    write_config(state.log.snapshot_config(), &mut into);
    // Cannot fail: the log stores the command of every entry.
    let _ = write_entries(state.log.entries(), &state.commands, usize::MAX, &mut into);
    into.push(u8::from(state.snapshot.is_some()));
    state.snapshot.iter().for_each(|snapshot| snapshot.encode(&mut into));
    into
}

pub(super) fn decode_state(bytes: &[u8]) -> Option<StoredState> {
    let mut reader = Reader::new(bytes);
    if reader.u8()? != STATE_VERSION {
        return None;
    }
    let node = NodeId(reader.u128()?);
    let has_forgotten = reader.u8()? != 0;
    let term = Term::new(read_number(&mut reader)?);
    let voted_for = match reader.u8()? {
        0 => None,
        _ => Some(noraft::NodeId::new(reader.u64()?)),
    };
    let config = read_config(&mut reader)?;
    let mut commands = Payloads::new();
    let entries = read_entries(&mut reader, &mut commands)?;
    let snapshot = match reader.u8()? {
        0 => reader.is_empty().then_some(None)?,
        _ => Some(Topology::decode(reader.rest()).ok()?),
    };
    let log = Log::new(config, entries);
    Some(StoredState { node, has_forgotten, term, voted_for, log, commands, snapshot })
}

fn put_u64(number: u64, into: &mut Vec<u8>) {
    into.extend_from_slice(&number.to_le_bytes());
}

fn read_number(reader: &mut Reader<'_>) -> Option<u64> {
    reader.u64().filter(|number| *number < MAX_TERM_OR_INDEX)
}

fn write_position(position: LogPosition, into: &mut Vec<u8>) {
    put_u64(position.term.get(), into);
    put_u64(position.index.get(), into);
}

fn read_position(reader: &mut Reader<'_>) -> Option<LogPosition> {
    let term = Term::new(read_number(reader)?);
    Some(LogPosition::new(term, LogIndex::new(read_number(reader)?)))
}

fn write_config(config: &ClusterConfig, into: &mut Vec<u8>) {
    write_ids(&config.voters, into);
    write_ids(&config.new_voters, into);
    write_ids(&config.non_voters, into);
}

fn read_config(reader: &mut Reader<'_>) -> Option<ClusterConfig> {
    let voters = read_ids(reader)?;
    let new_voters = read_ids(reader)?;
    let non_voters = read_ids(reader)?;
    Some(ClusterConfig { voters, new_voters, non_voters })
}

fn write_ids(ids: &BTreeSet<noraft::NodeId>, into: &mut Vec<u8>) {
    into.push(ids.len() as u8); // at most MAX_VOTERS
    ids.iter().for_each(|id| put_u64(id.get(), into));
}

fn read_ids(reader: &mut Reader<'_>) -> Option<BTreeSet<noraft::NodeId>> {
    let count = reader.u8().filter(|count| usize::from(*count) <= MAX_VOTERS)?;
    (0..count).map(|_| reader.u64().map(noraft::NodeId::new)).collect()
}

fn write_entries(
    entries: &LogEntries,
    commands: &Payloads,
    max_bytes: usize,
    into: &mut Vec<u8>,
) -> Option<()> {
    write_position(entries.prev_position(), into);
    let count_at = into.len();
    into.extend_from_slice(&[0; 2]);
    let mut count: u16 = 0;
    for (position, entry) in entries.iter_with_positions() {
        if into.len() > max_bytes || count == u16::MAX {
            break;
        }
        match entry {
            LogEntry::Term(term) => {
                into.push(1);
                put_u64(term.get(), into);
            }
            LogEntry::ClusterConfig(config) => {
                into.push(2);
                write_config(&config, into);
            }
            LogEntry::Command => {
                let command = commands.get(&position.index.get())?;
                into.push(3);
                into.extend_from_slice(&(command.len() as u32).to_le_bytes()); // below 8 MiB
                into.extend_from_slice(command);
            }
        }
        count += 1;
    }
    into[count_at..count_at + 2].copy_from_slice(&count.to_le_bytes());
    Some(())
}

fn read_entries(reader: &mut Reader<'_>, commands: &mut Payloads) -> Option<LogEntries> {
    let mut entries = LogEntries::new(read_position(reader)?);
    for _ in 0..reader.u16()? {
        let entry = match reader.u8()? {
            1 => LogEntry::Term(Term::new(read_number(reader)?)),
            2 => LogEntry::ClusterConfig(read_config(reader)?),
            3 => {
                let len = reader.u32()? as usize;
                let index = entries.last_position().index.get() + 1;
                commands.insert(index, reader.take(len)?.to_vec());
                LogEntry::Command
            }
            _ => return None,
        };
        entries.push(entry);
    }
    Some(entries)
}
