//! RESP2 and RESP3, the protocols of Redis: `docs/using/REDIS.md` lists the commands.
//!
//! [`parse`] splits the stream into commands, [`command`] decodes them, [`session`] handles those
//! that concern only the connection. The others become a [`task`] of one or more requests of the
//! binary protocol, whose replies [`reply`] encodes.

mod command;
mod data_types;
mod explain;
mod glob;
mod login;
mod parse;
mod reply;
mod requests;
mod scan;
mod session;
mod table;
mod task;
mod update;

use coronet_ring::key_hash;

use super::queue::{KeyUse, KeysInUse, ReplyQueue};
use super::{FrontEndConfig, ReadContext, ReadOutcome, TokenSource, write_login};
use crate::codec::PutBody;
use crate::{Limits, ReplyFrame, Status};
use command::{Arguments, Command, ManyKeys};
use data_types::TypedCommand;
use explain::Explanations;
use login::{Admission, RespLogin};
use parse::{CommandLimits, CommandParser};
use reply::Encoder;
use requests::{Requests, WriteOptions};
use scan::{KeyCount, Scan};
use session::Session;
use task::{ManyTask, Task};
use update::UpdateTask;

/// Each command reserves this many consecutive request ids.
const MAX_COMMAND_REQUESTS: u64 = 1 << 16;
/// Bytes that a command may have besides its values: names, lengths and options.
const COMMAND_OVERHEAD_BYTES: usize = 1 << 20;

/// The RESP state of one client connection.
#[derive(Debug)]
pub(super) struct RespConnection {
    limits: Limits,
    command_limits: CommandLimits,
    partitions: u32,
    parser: CommandParser,
    queue: ReplyQueue<PendingCommand>,
    keys: KeysInUse,
    tokens: TokenSource,
    session: Session,
    /// Bytes of values buffered by the commands in progress.
    collected_bytes: usize,
    is_closed: bool,
}

#[derive(Debug)]
struct PendingCommand {
    task: Task,
    is_resp3: bool,
    /// The command's entries in [`KeysInUse`], removed when it completes.
    key_hashes: KeyHashes,
    explanations: Option<Box<Explanations>>,
}

impl PendingCommand {
    fn login() -> Self {
        PendingCommand {
            task: Task::Login,
            is_resp3: false,
            key_hashes: KeyHashes::default(),
            explanations: None,
        }
    }
}

/// The key hashes of a command. Allocates only for commands with several keys.
#[derive(Debug, Default)]
struct KeyHashes {
    first: Option<u64>,
    others: Vec<u64>,
}

impl KeyHashes {
    fn of(command: &Command<'_>) -> Self {
        let mut hashes = KeyHashes::default();
        command.for_each_key(|key| match hashes.first {
            None => hashes.first = Some(key_hash(key)),
            Some(_) => hashes.others.push(key_hash(key)),
        });
        hashes
    }

    fn iter(&self) -> impl Iterator<Item = &u64> {
        self.first.iter().chain(&self.others)
    }
}

impl RespConnection {
    pub(super) fn new(config: FrontEndConfig, tokens: TokenSource) -> Self {
        let limits = config.limits;
        let argument = limits.max_value.max(limits.max_key) as usize;
        RespConnection {
            limits,
            command_limits: CommandLimits {
                argument,
                command: COMMAND_OVERHEAD_BYTES + 2 * argument,
            },
            partitions: config.partitions,
            parser: CommandParser::default(),
            queue: ReplyQueue::default(),
            keys: KeysInUse::default(),
            session: Session::new((tokens.seed[0] >> 1) as i64),
            tokens,
            collected_bytes: 0,
            is_closed: false,
        }
    }

    pub(super) fn require_login(&mut self, has_certificate: bool) {
        self.session.login = Some(RespLogin::new(has_certificate));
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.queue.held_bytes() + self.collected_bytes
    }

    pub(super) fn read_request(
        &mut self,
        input: &[u8],
        context: ReadContext,
        frames: &mut Vec<u8>,
        output: &mut Vec<u8>,
    ) -> ReadOutcome {
        if self.is_closed {
            return ReadOutcome::Bytes(input.len());
        }
        let mut parsed = self.parser.parse(input, self.command_limits);
        if let (Some(login), Ok(length)) = (&self.session.login, &parsed)
            && login.is_over_limit(length.unwrap_or(input.len()))
        {
            parsed = Err("too much input before AUTH: log in first".to_owned());
        }
        let length = match parsed {
            Ok(Some(length)) => length,
            Ok(None) => return ReadOutcome::Incomplete,
            Err(error) => {
                self.refuse_command(&format!("ERR Protocol error: {error}"), output);
                self.is_closed = true;
                return ReadOutcome::Bytes(input.len());
            }
        };
        if self.parser.arguments().is_empty() {
            self.session.login.iter_mut().for_each(RespLogin::count_refusal);
            return ReadOutcome::Bytes(length);
        }
        let parser = std::mem::take(&mut self.parser);
        let arguments = Arguments { input, ranges: parser.arguments() };
        let is_started = self.execute_command(arguments, context, frames, output);
        self.parser = parser;
        if is_started { ReadOutcome::Bytes(length) } else { ReadOutcome::Blocked }
    }

    /// Starts or completes a command; false if it must wait for another one with the same key.
    fn execute_command(
        &mut self,
        args: Arguments<'_>,
        context: ReadContext,
        frames: &mut Vec<u8>,
        output: &mut Vec<u8>,
    ) -> bool {
        let name = args.get(0);
        if name.eq_ignore_ascii_case(b"POST") || name.eq_ignore_ascii_case(b"Host:") {
            // A malicious web page can make a browser send HTTP here, with commands in the body.
            self.refuse_command("ERR this is not an HTTP port: use a Redis client", output);
            self.is_closed = true;
            return true;
        }
        if let Err(text) = self.session.check_transaction(args) {
            self.session.login.iter_mut().for_each(RespLogin::count_refusal);
            self.refuse_command(text, output);
            return true;
        }
        if let Some(login) = &mut self.session.login {
            match login.admit_command(args) {
                Admission::Execute => {}
                Admission::Refuse(text) => {
                    self.refuse_command(text, output);
                    return true;
                }
                Admission::Login(_) if !self.queue.is_empty() => return false,
                Admission::Login(credentials) => {
                    login.start_login();
                    write_login(
                        credentials,
                        self.queue.push(PendingCommand::login()) * MAX_COMMAND_REQUESTS,
                        frames,
                    );
                    return false;
                }
            }
        }
        let (args, is_explained) = explain::strip_prefix(args);
        let command = match command::decode(args, context.now / 1000) {
            Ok(Command::Session) if is_explained => {
                self.refuse_command(
                    "ERR CORONET.EXPLAIN takes a command that reads or writes keys",
                    output,
                );
                return true;
            }
            Ok(Command::Session) => {
                let session = &mut self.session;
                self.queue.push_reply(output, |out| session.execute_command(args, out));
                self.is_closed = self.session.has_quit;
                return true;
            }
            Ok(command) => command,
            Err(error) => {
                self.refuse_command(&error, output);
                return true;
            }
        };
        if let Err(error) = self.check_sizes(&command) {
            self.refuse_command(&error, output);
            return true;
        }
        let key_hashes = KeyHashes::of(&command);
        let key_use = command.key_use();
        let is_ordered = context.writes_are_ordered;
        if key_hashes.iter().any(|hash| self.keys.has_conflict(*hash, key_use, is_ordered)) {
            return false;
        }
        let Some(task) = self.start_task(command, is_explained, context.now, frames) else {
            self.refuse_command("ERR invalid cursor", output);
            return true;
        };
        key_hashes.iter().for_each(|hash| self.keys.add(*hash, key_use));
        let explanations = is_explained.then(Box::default);
        self.queue.push(PendingCommand {
            task,
            is_resp3: self.session.is_resp3,
            key_hashes,
            explanations,
        });
        true
    }

    /// Appends the first requests of a command; `None` for a SCAN with an invalid cursor.
    fn start_task(
        &mut self,
        command: Command<'_>,
        is_explained: bool,
        now: u64,
        frames: &mut Vec<u8>,
    ) -> Option<Task> {
        let mut requests = Requests { frames, tokens: &mut self.tokens, now, is_explained };
        let first_id = self.queue.next_id() * MAX_COMMAND_REQUESTS;
        let task = match command {
            Command::Read { key, reply, r } => {
                requests.send_get(first_id, key, r);
                Task::Read(reply)
            }
            Command::Write { key, value, expiry } => {
                let options = WriteOptions { expiry, ..WriteOptions::default() };
                requests.send_put(first_id, PutBody { key, context: &[], value }, options);
                Task::Write
            }
            Command::Put { key, value, context, w } => {
                let options = WriteOptions { w, ..WriteOptions::default() };
                requests.send_put(first_id, PutBody { key, context: &context, value }, options);
                Task::Put
            }
            Command::Update { key, update } => {
                requests.send_get(first_id, key, crate::Quorum::DEFAULT);
                Task::Update(Box::new(UpdateTask::new(key, update)))
            }
            Command::Typed { key, command } => {
                command.send_first_request(first_id, key, &mut requests);
                Task::Typed(command)
            }
            Command::Many { keys, kind } => {
                for (id, key) in (first_id..).zip(&keys) {
                    requests.send_get(id, key, crate::Quorum::DEFAULT);
                }
                Task::Many(Box::new(ManyTask::read(kind, &keys)))
            }
            Command::WriteMany(writes) => {
                for (id, (key, value)) in (first_id..).zip(&writes) {
                    let put = PutBody { key, context: &[], value };
                    requests.send_put(id, put, WriteOptions::default());
                }
                Task::Many(Box::new(ManyTask::write(writes.len())))
            }
            Command::Scan { cursor, pattern, count } => {
                let scan = Scan::new(cursor, pattern, count, self.partitions)?;
                scan.request_first_page(first_id, &mut requests);
                Task::Scan(Box::new(scan))
            }
            Command::CountKeys => {
                let count = KeyCount::new(self.partitions);
                count.request_page(first_id, &[], &mut requests);
                Task::CountKeys(count)
            }
            Command::Session => return None,
        };
        Some(task)
    }

    /// Checks key and value sizes early: the node closes a connection after an oversized frame.
    fn check_sizes(&self, command: &Command<'_>) -> Result<(), String> {
        let max_key = self.limits.max_key as usize;
        let max_value = self.limits.max_value as usize;
        let mut result = Ok(());
        command.for_each_key(|key| {
            if key.is_empty() {
                result = Err("ERR the key is empty: use at least 1 byte".to_owned());
            } else if key.len() > max_key {
                result = Err(format!(
                    "ERR the key has {} bytes, the limit is {max_key}: shorten it",
                    key.len()
                ));
            }
        });
        let largest = command.measure_largest_value();
        if largest > max_value {
            result = Err(format!(
                "ERR the value has {largest} bytes, the limit is {max_value}: split it"
            ));
        }
        result
    }

    fn refuse_command(&mut self, text: &str, output: &mut Vec<u8>) {
        let is_resp3 = self.session.is_resp3;
        self.queue.push_reply(output, |out| Encoder { out, is_resp3 }.write_error(text));
    }

    pub(super) fn on_reply(
        &mut self,
        reply: &ReplyFrame<'_>,
        now: u64,
        frames: &mut Vec<u8>,
        output: &mut Vec<u8>,
    ) {
        let id = reply.header.request_id;
        let entry = id / MAX_COMMAND_REQUESTS;
        let part = (id % MAX_COMMAND_REQUESTS) as usize;
        let Some(pending) = self.queue.get_mut(entry) else { return };
        if reply.header.is_explanation() {
            return pending.explanations.iter_mut().for_each(|all| all.add(reply.body));
        }
        self.is_closed |= matches!(pending.task, Task::Login) && reply.header.status != Status::Ok;
        let is_explained = pending.explanations.is_some();
        let mut requests = Requests { frames, tokens: &mut self.tokens, now, is_explained };
        let before = pending.task.collected_bytes();
        let is_done = pending.task.on_reply(part, reply, &mut requests);
        let after = if is_done { 0 } else { pending.task.collected_bytes() };
        self.collected_bytes = self.collected_bytes + after - before;
        if is_done {
            pending.key_hashes.iter().for_each(|hash| self.keys.remove(*hash));
            self.queue.finish(
                entry,
                output,
                |PendingCommand { task, is_resp3, explanations, .. }, out| {
                    let mut encoder = Encoder { out, is_resp3 };
                    explanations.iter().for_each(|all| all.start_reply(&mut encoder));
                    task.write_reply(reply, now / 1000, &mut encoder);
                },
            );
        }
    }

    pub(super) fn refuse_pipeline(&mut self, reason: &str, output: &mut Vec<u8>) {
        self.refuse_command(&format!("ERR {reason}"), output);
        self.is_closed = true;
    }

    pub(super) fn on_timeout(&mut self, output: &mut Vec<u8>) {
        self.refuse_command(
            "ERR the rest of the command did not arrive in time: reconnect and send it again",
            output,
        );
        self.is_closed = true;
    }
}

impl Command<'_> {
    fn for_each_key(&self, mut visit: impl FnMut(&[u8])) {
        match self {
            Command::Read { key, .. }
            | Command::Write { key, .. }
            | Command::Put { key, .. }
            | Command::Typed { key, .. }
            | Command::Update { key, .. } => visit(key),
            Command::Many { keys, .. } => keys.iter().for_each(|key| visit(key)),
            Command::WriteMany(writes) => writes.iter().for_each(|(key, _)| visit(key)),
            Command::Scan { .. } | Command::CountKeys | Command::Session => {}
        }
    }

    /// How the command uses each of its keys.
    fn key_use(&self) -> KeyUse {
        match self {
            Command::Write { .. } | Command::Put { .. } | Command::WriteMany(_) => KeyUse::Write,
            Command::Update { .. } | Command::Many { kind: ManyKeys::Delete, .. } => KeyUse::Update,
            Command::Typed { command, .. } => match **command {
                TypedCommand::ReadSet(_) | TypedCommand::ReadHash(_) => KeyUse::Read,
                TypedCommand::Mutate(_) => KeyUse::Write,
                TypedCommand::Remove { .. } => KeyUse::Update,
            },
            _ => KeyUse::Read,
        }
    }

    fn measure_largest_value(&self) -> usize {
        match self {
            Command::Write { value, .. } | Command::Put { value, .. } => value.len(),
            Command::Update { update, .. } => update.value.as_ref().map_or(0, Vec::len),
            Command::WriteMany(writes) => {
                writes.iter().map(|(_, value)| value.len()).max().unwrap_or_default()
            }
            Command::Typed { command, .. } => command.mutation().map_or(0, <[u8]>::len),
            _ => 0,
        }
    }
}
