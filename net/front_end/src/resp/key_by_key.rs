//! A transaction on several keys. It runs in parts, one after the other, and stops at the first that
//! the node fails.
//!
//! The commands that name the same key are one atomic batch, so MSET with EXPIRE leaves no value
//! without its lifetime. Any other command is a part by itself. The parts have the order of their
//! last commands.

use std::collections::{BTreeMap, VecDeque};

use coronet_ring::consensus::{Batch, Draft};
use coronet_wire::{ErrorCode, ReplyFrame, Status};

use super::arguments::Arguments;
use super::atomic::{AtomicStep, BatchTask, write_overflow};
use super::command::{Command, ManyKeys};
use super::decode::decode_command;
use super::key_writes::KeyWrites;
use super::reply::Encoder;
use super::task::MAX_COLLECTED_BYTES;
use super::transaction::{QueuedCommand, to_atomic_step};

/// What the connection is to start.
pub(super) enum Part<'a> {
    Command(Arguments<'a>),
    Key(Command<'a>),
}

/// What the reply of a step is to the reply of its command.
#[derive(Debug, Clone, Copy)]
enum Share {
    Whole,
    /// Of DEL or EXISTS.
    Count,
    /// Of MGET, at this position.
    Value(usize),
}

#[derive(Debug)]
struct Plan {
    /// `None` if the only step is a whole command.
    key: Option<Vec<u8>>,
    batch: Option<Box<BatchTask>>,
    /// For each step, the position of its command.
    shares: Vec<(usize, Share)>,
}

#[derive(Debug)]
enum Reply {
    Whole(Vec<u8>),
    Count(i64),
    Values(BTreeMap<usize, Vec<u8>>),
}

#[derive(Debug)]
pub(super) struct KeyByKey {
    commands: Vec<QueuedCommand>,
    /// For each command, whether it only reads.
    is_read: Vec<bool>,
    waiting: VecDeque<Plan>,
    running: Option<Plan>,
    replies: Vec<Reply>,
    reply_bytes: usize,
    writes: KeyWrites,
    /// The node has failed a request of the running part.
    has_failed_request: bool,
    error: Option<String>,
}

impl KeyByKey {
    /// `now`: milliseconds since the Unix epoch. The error is the reply to EXEC.
    pub(super) fn new(
        commands: Vec<QueuedCommand>,
        max_value_bytes: usize,
        now: u64,
    ) -> Result<Self, String> {
        let (mut plans, mut group, mut is_read) = (Vec::new(), Vec::new(), Vec::new());
        for (at, queued) in commands.iter().enumerate() {
            let command = decode_command(queued.arguments(), now);
            is_read.push(command.as_ref().is_ok_and(Command::is_read));
            match command {
                Ok(Command::Session) | Err(_) => group.push((at, Vec::new())),
                Ok(command) => match split_by_key(command) {
                    Some(steps) => group.push((at, steps)),
                    None => {
                        plans.extend(plan_group(std::mem::take(&mut group), max_value_bytes, now)?);
                        plans.push(plan_command(at));
                    }
                },
            }
        }
        plans.extend(plan_group(group, max_value_bytes, now)?);
        Ok(KeyByKey {
            replies: commands.iter().map(|_| Reply::Count(0)).collect(),
            commands,
            is_read,
            waiting: plans.into(),
            running: None,
            reply_bytes: 0,
            writes: KeyWrites::default(),
            has_failed_request: false,
            error: None,
        })
    }

    pub(super) fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    pub(super) fn is_awaiting(&self) -> bool {
        self.running.is_some()
    }

    /// `None` once the reply is complete.
    pub(super) fn start_part(&mut self, now: u64, is_resp3: bool) -> Option<Part<'_>> {
        while let Some(replies) = self.find_known_replies(now, is_resp3) {
            self.running = self.waiting.pop_front();
            self.has_failed_request = false;
            self.finish_part(replies);
        }
        let plan = self.running.insert(self.waiting.pop_front().filter(|_| self.error.is_none())?);
        self.has_failed_request = false;
        Some(match plan.key.as_deref().zip(plan.batch.take()) {
            Some((key, mut batch)) => {
                batch.set_time(now);
                Part::Key(Command::Batch { key, batch })
            }
            None => Part::Command(self.commands[plan.shares[0].0].arguments()),
        })
    }

    /// The replies to the next part, if it needs no request.
    fn find_known_replies(&self, now: u64, is_resp3: bool) -> Option<Vec<Vec<u8>>> {
        let plan = self.waiting.front()?;
        if self.reply_bytes > MAX_COLLECTED_BYTES
            && plan.shares.iter().all(|(at, _)| self.is_read[*at])
        {
            let mut error = Vec::new();
            write_overflow(&mut Encoder { out: &mut error, is_resp3 });
            return Some(vec![error; plan.shares.len()]);
        }
        let batch = plan.batch.as_ref().filter(|_| plan.key.as_ref().is_some_and(Vec::is_empty))?;
        Some(batch.run_steps(Draft::default(), now, is_resp3))
    }

    /// Redis has some errors, too. As there, they are results and stop nothing.
    pub(super) fn record_frame(&mut self, reply: &ReplyFrame<'_>) {
        use ErrorCode::{Changed, InvalidArgument, WrongType};
        self.writes.record_reply(reply);
        self.has_failed_request |= matches!(reply.header.status, Status::Error(code) if !matches!(code, WrongType | InvalidArgument | Changed));
    }

    /// `replies`: one for each step, or an error for all.
    pub(super) fn finish_part(&mut self, replies: Vec<Vec<u8>>) {
        let Some(plan) = self.running.take() else { return };
        let has_failed = self.has_failed_request || replies.len() != plan.shares.len();
        if let Some(error) =
            replies.first().and_then(|it| it.strip_prefix(b"-")).filter(|_| has_failed)
        {
            self.error = Some(String::from_utf8_lossy(error.trim_ascii_end()).into_owned());
            return;
        }
        for ((at, share), reply) in plan.shares.into_iter().zip(replies) {
            self.add_share(at, share, reply);
        }
    }

    fn add_share(&mut self, at: usize, share: Share, mut reply: Vec<u8>) {
        // The result of a write is short, and has room in any case.
        if self.reply_bytes > MAX_COLLECTED_BYTES && reply.len() > 128 {
            reply = Vec::new();
            write_overflow(&mut Encoder { out: &mut reply, is_resp3: false });
        }
        self.reply_bytes += reply.len();
        match (&mut self.replies[at], share, reply.strip_prefix(b"*1\r\n")) {
            (Reply::Whole(error), ..) if error.starts_with(b"-") => {}
            (Reply::Count(count), Share::Count, _) if reply.starts_with(b":") => {
                *count += i64::from(reply != b":0\r\n");
            }
            (Reply::Values(values), Share::Value(place), Some(value)) => {
                _ = values.insert(place, value.to_vec())
            }
            (known, Share::Value(place), Some(value)) => {
                *known = Reply::Values([(place, value.to_vec())].into())
            }
            (known, ..) => *known = Reply::Whole(reply),
        }
    }

    pub(super) fn write_reply(&self, encoder: &mut Encoder<'_>) {
        if let Some(error) = &self.error {
            return self.writes.write_error(error, encoder);
        }
        encoder.write_array(self.replies.len());
        for reply in &self.replies {
            match reply {
                Reply::Whole(bytes) => encoder.out.extend_from_slice(bytes),
                Reply::Count(count) => encoder.write_integer(*count),
                Reply::Values(values) => {
                    encoder.write_array(values.len());
                    values.values().for_each(|value| encoder.out.extend_from_slice(value));
                }
            }
        }
    }
}

/// What a command does to one of its keys.
struct KeyStep {
    key: Vec<u8>,
    step: AtomicStep,
    share: Share,
}

/// `None` for a command that no batch can have, such as SCAN or SINTER.
fn split_by_key(command: Command<'_>) -> Option<Vec<KeyStep>> {
    let to_step = |key: &[u8], command, share| {
        Some(KeyStep { key: key.to_vec(), step: to_atomic_step(command)?, share })
    };
    match command {
        Command::Many { keys, kind } => {
            let steps = keys.into_iter().enumerate().map(|(place, key)| {
                let share =
                    if kind == ManyKeys::Values { Share::Value(place) } else { Share::Count };
                to_step(key, Command::Many { keys: vec![key], kind }, share)
            });
            steps.collect()
        }
        Command::WriteMany(writes) => {
            let steps = writes
                .into_iter()
                .map(|it| to_step(it.0, Command::WriteMany(vec![it]), Share::Whole));
            steps.collect()
        }
        command => {
            let mut only = Vec::new();
            command.for_each_key(|key| only = key.to_vec());
            Some(vec![to_step(&only, command, Share::Whole)?])
        }
    }
}

fn plan_command(at: usize) -> Plan {
    Plan { key: None, batch: None, shares: vec![(at, Share::Whole)] }
}

/// Plans consecutive commands, each given with its position and its steps.
fn plan_group(
    group: Vec<(usize, Vec<KeyStep>)>,
    max_value_bytes: usize,
    now: u64,
) -> Result<Vec<Plan>, String> {
    let mut uses = BTreeMap::<Vec<u8>, usize>::new();
    for step in group.iter().flat_map(|(_, steps)| steps) {
        *uses.entry(step.key.clone()).or_default() += 1;
    }
    let (mut plans, mut by_key) = (Vec::new(), BTreeMap::<_, (Vec<_>, Vec<_>)>::new());
    for (at, steps) in group {
        if steps.iter().all(|step| uses[&step.key] == 1) {
            plans.push(plan_command(at));
            continue;
        }
        for KeyStep { key, step, share } in steps {
            by_key.entry(key).or_default().extend([(step, (at, share))]);
        }
    }
    for (key, (steps, shares)) in by_key {
        let batch = BatchTask::from_transaction(steps, None, now);
        if shares.len() > Batch::MAX_STEPS
            || batch.encode_batch().is_some_and(|it| it.len() > max_value_bytes)
        {
            return Err(format!(
                "EXECABORT the commands on one key exceed {} commands or {max_value_bytes} bytes: \
                 split the transaction",
                Batch::MAX_STEPS
            ));
        }
        plans.push(Plan { key: Some(key), batch: Some(Box::new(batch)), shares });
    }
    plans.sort_by_key(|plan| plan.shares.last().map(|(at, _)| *at));
    Ok(plans)
}
