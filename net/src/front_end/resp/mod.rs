//! RESP2 and RESP3, the protocols of Redis: `docs/using/REDIS.md` lists the commands.
//!
//! [`parse`] splits the stream into commands, [`command`] decodes them, [`session`] handles those
//! that concern only the connection. The others become a [`task`] of one or more requests of the
//! binary protocol, whose replies [`reply`] encodes. Between MULTI and EXEC a [`transaction`]
//! queues them.

mod atomic;
mod cluster;
mod command;
mod data_types;
mod empty_key;
pub(super) mod errors;
mod exec;
mod explain;
mod flush;
mod footprint;
mod glob;
mod info;
mod key_by_key;
mod key_writes;
mod keys;
mod login;
mod mutate;
mod parse;
mod refusals;
mod rename;
mod reply;
mod requests;
mod sample;
mod scan;
pub mod script;
mod select;
mod session;
mod sets;
mod start;
mod table;
mod task;
mod transaction;
mod update;
pub mod view;
mod watch;

use std::collections::BTreeMap;

use coronet_ring::KeyspaceId;

use super::queue::{KeyUse, KeysInUse, ReplyQueue};
use super::{
    FindOrder, FrontEndConfig, ReadContext, ReadOutcome, TokenSource, Transactions, write_login,
};
use crate::{Limits, ReplyFrame, Status};
use command::{Arguments, Command};
use errors::format_error;
use explain::Explanations;
use footprint::KeyHashes;
use login::{Admission, RespLogin};
use mutate::BatchQueue;
use parse::{CommandLimits, CommandParser, describe_malformed};
use refusals::RefusalLog;
use reply::Encoder;
use requests::Requests;
use script::NodeScripts;
pub use select::{find_database, is_database};
use session::Session;
use table::OTHER_COMMAND;
use task::Task;
use view::{CommandCounts, FindView, Refusals};
use watch::Watch;

/// Each command reserves this many consecutive request ids.
const MAX_COMMAND_REQUESTS: u64 = 1 << 16;
/// Bytes that a command may have besides its values: names, lengths and options.
const COMMAND_OVERHEAD_BYTES: usize = 1 << 20;
/// Even a short script takes as long as dozens of other commands.
const MAX_PIPELINED_SCRIPTS: usize = 32;

/// What a command needs to know of the node.
pub(super) struct NodeState<'a> {
    pub context: ReadContext,
    pub find_order: FindOrder<'a>,
    pub find_view: FindView<'a>,
    pub scripts: NodeScripts<'a>,
}

/// The RESP state of one client connection.
#[derive(Debug)]
pub(super) struct RespConnection {
    limits: Limits,
    command_limits: CommandLimits,
    partitions: u32,
    parser: CommandParser,
    queue: ReplyQueue<PendingCommand>,
    keys: KeysInUse,
    batches: BatchQueue,
    tokens: TokenSource,
    session: Session,
    /// Bytes of values buffered by the commands in progress.
    collected_bytes: usize,
    /// The only pending command runs alone.
    has_barrier: bool,
    pub(super) transactions: Transactions,
    pub(super) passes_lifetimes: bool,
    is_closed: bool,
    /// The node is about to stop, so no further command starts.
    pub(super) is_held: bool,
    /// Since the node has last taken them.
    pub(super) counts: CommandCounts,
    refusals: RefusalLog,
    /// Of the command that is being read.
    name: &'static str,
    /// The client has dialed the address that CLUSTER names.
    pub(super) is_cluster_client: bool,
}

#[derive(Debug)]
struct PendingCommand {
    task: Task,
    name: &'static str,
    is_resp3: bool,
    keyspace: KeyspaceId,
    /// The command's entries in [`KeysInUse`], removed when it completes.
    key_hashes: KeyHashes,
    explanations: Option<Box<Explanations>>,
}

impl PendingCommand {
    fn login() -> Self {
        PendingCommand {
            task: Task::Login,
            name: "AUTH",
            is_resp3: false,
            keyspace: KeyspaceId::DEFAULT,
            key_hashes: KeyHashes::default(),
            explanations: None,
        }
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
            batches: BatchQueue::default(),
            session: Session::new((tokens.seed[0] >> 1) as i64),
            tokens,
            collected_bytes: 0,
            has_barrier: false,
            transactions: Transactions::default(),
            passes_lifetimes: false,
            is_closed: false,
            is_held: false,
            counts: CommandCounts::default(),
            refusals: RefusalLog::default(),
            name: OTHER_COMMAND,
            is_cluster_client: false,
        }
    }

    pub(super) fn require_login(&mut self, has_certificate: bool) {
        self.session.login = Some(RespLogin::new(has_certificate));
    }

    pub(super) fn take_refusals(&mut self) -> BTreeMap<&'static str, Refusals> {
        std::mem::take(&mut self.refusals.0)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.queue.held_bytes() + self.collected_bytes
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.session.transaction.as_ref().map_or(0, |transaction| transaction.bytes())
            + self.batches.measure_frames()
    }

    /// Whether one command sends a long series of requests.
    pub(super) fn is_streaming(&self) -> bool {
        self.has_barrier || self.session.transaction.as_ref().is_some_and(|it| it.is_running())
    }

    pub(super) fn has_running_command(&self) -> bool {
        !self.queue.is_empty() || self.is_streaming()
    }

    pub(super) fn read_request(
        &mut self,
        input: &[u8],
        node: &NodeState<'_>,
        frames: &mut Vec<u8>,
        output: &mut Vec<u8>,
    ) -> ReadOutcome {
        if self.is_closed {
            return ReadOutcome::Bytes(input.len());
        }
        let mut parsed = match self.parser.is_skipping() {
            true => self.parser.skip(input, self.command_limits),
            false => self.parser.parse(input, self.command_limits),
        };
        if let (Some(login), Ok(length)) = (&self.session.login, &parsed)
            && login.is_over_limit(length.unwrap_or(input.len()))
        {
            parsed = Err(describe_malformed("too much input before AUTH: log in first"));
        }
        let length = match parsed {
            Ok(Some(length)) => length,
            Ok(None) => return ReadOutcome::Incomplete,
            Err(error) => {
                self.name = OTHER_COMMAND;
                self.refuse_command(&error, output);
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
        let is_started = self.execute_command(arguments, node, frames, output);
        self.parser = parser;
        self.counts.commands += u64::from(is_started);
        if is_started { ReadOutcome::Bytes(length) } else { ReadOutcome::Blocked }
    }

    /// Starts or completes a command; false if it must wait for another one with the same key.
    fn execute_command(
        &mut self,
        args: Arguments<'_>,
        node: &NodeState<'_>,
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
        // A running transaction continues by reading its EXEC again.
        if self.has_barrier || (self.is_held && !self.is_streaming()) {
            return false;
        }
        if self.session.transaction.is_some() {
            match (args.read_keyword(0).as_str(), args.len()) {
                ("EXEC", 1) => return self.execute_transaction(node, frames, output),
                ("MULTI" | "DISCARD" | "RESET", 1) | ("QUIT", _) => {}
                _ if self.try_redirect(args, node, output) => return true,
                _ => {
                    self.queue_command(args, node.context.now / 1000, output);
                    return true;
                }
            }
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
        self.try_redirect(args, node, output) || self.run_command(args, node, frames, output)
    }

    #[inline]
    fn try_redirect(
        &mut self,
        args: Arguments<'_>,
        node: &NodeState<'_>,
        output: &mut Vec<u8>,
    ) -> bool {
        let error = self.is_cluster_client.then(|| cluster::find_redirection(args, node.find_view));
        let Some(Some(error)) = error else { return false };
        self.session.transaction.iter_mut().for_each(|it| it.abort());
        self.refuse_command(&error, output);
        true
    }

    /// Decodes an admitted command and starts it; false if it must wait.
    #[inline(always)] // a second caller must not cost each GET a call
    fn run_command(
        &mut self,
        args: Arguments<'_>,
        node: &NodeState<'_>,
        frames: &mut Vec<u8>,
        output: &mut Vec<u8>,
    ) -> bool {
        let (args, is_explained) = explain::strip_prefix(args);
        let name = command::find_name(args);
        self.name =
            name.as_ref().copied().unwrap_or_else(|_| table::find_label(&args.read_keyword(0)));
        let now = node.context.now / 1000;
        let command = match name.and_then(|name| command::decode_named(name, args, now)) {
            Ok(Command::Session) if is_explained => {
                self.refuse_command(
                    "ERR CORONET.EXPLAIN takes a command that reads or writes keys",
                    output,
                );
                return true;
            }
            Ok(Command::Session) => {
                self.queue.push_reply(output, |out| {
                    self.refusals.observe(self.name, out, |out| {
                        self.session.execute_command(args, node, out)
                    });
                });
                self.is_closed = self.session.has_quit;
                return true;
            }
            Ok(command) => command,
            Err(error) => {
                if args.is_command("WATCH") {
                    self.session.watch = Watch::Failed;
                }
                self.refuse_command(&error, output);
                return true;
            }
        };
        self.start_command(command, is_explained, node, frames, output)
    }

    #[inline(always)] // as `run_command`
    fn start_command(
        &mut self,
        command: Command<'_>,
        is_explained: bool,
        node: &NodeState<'_>,
        frames: &mut Vec<u8>,
        output: &mut Vec<u8>,
    ) -> bool {
        let is_barrier = command.is_barrier();
        if is_barrier && !self.queue.is_empty() {
            return false;
        }
        if command.needs_runner() && self.queue.len() >= MAX_PIPELINED_SCRIPTS {
            return false;
        }
        if let Err(error) = self.check_sizes(&command) {
            if matches!(command, Command::Watch { .. }) {
                self.session.watch = Watch::Failed;
            }
            self.refuse_command(&error, output);
            return true;
        }
        let key_hashes = KeyHashes::of(&command);
        let key_use = match command.key_use() {
            // A probe reads before it writes.
            KeyUse::Write if matches!(self.session.watch, Watch::Key(_)) => KeyUse::Update,
            key_use => key_use,
        };
        let is_ordered = node.context.writes_are_ordered && self.batches.is_empty();
        if key_hashes.iter().any(|hash| self.keys.has_conflict(*hash, key_use, is_ordered)) {
            return false;
        }
        let task = match self.start_task(command, is_explained, node, frames) {
            Ok(task) => task,
            Err(reply) => {
                self.push_reply(output, |out| out.extend(reply));
                return true;
            }
        };
        key_hashes.iter().for_each(|hash| self.keys.add(*hash, key_use));
        let explanations = is_explained.then(Box::default);
        self.has_barrier = is_barrier;
        self.queue.push(PendingCommand {
            task,
            name: self.name,
            keyspace: self.session.keyspace,
            is_resp3: self.session.is_resp3,
            key_hashes,
            explanations,
        });
        true
    }

    /// Checks key and value sizes early: the node closes a connection after an oversized frame.
    fn check_sizes(&self, command: &Command<'_>) -> Result<(), String> {
        let max_key = self.limits.max_key as usize;
        let max_value = self.limits.max_value as usize;
        let mut result = Ok(());
        command.for_each_key(|key| {
            if key.is_empty() && !command.can_name_empty_key() {
                result = Err(empty_key::EMPTY_KEY_ERROR.to_owned());
            } else if key.len() > max_key {
                result = Err(format!(
                    "UNSUPPORTED ERR the key has {} bytes, the limit is {max_key}: shorten it",
                    key.len()
                ));
            }
        });
        let largest = command.measure_largest_value();
        if largest > max_value {
            result = Err(format!(
                "UNSUPPORTED ERR the value has {largest} bytes, the limit is {max_value}: split it"
            ));
        }
        result
    }

    fn refuse_command(&mut self, text: &str, output: &mut Vec<u8>) {
        let is_resp3 = self.session.is_resp3;
        self.push_reply(output, |out| Encoder { out, is_resp3 }.write_error(text));
    }

    fn push_reply(&mut self, output: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
        self.queue.push_reply(output, |out| self.refusals.observe(self.name, out, encode));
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
        if pending.task.is_lookup() {
            match reply.header.status {
                Status::Error(_) => {}
                Status::NotFound => self.counts.misses += 1,
                _ => self.counts.hits += 1,
            }
        }
        let start = frames.len();
        let is_mutation = matches!(pending.task, Task::Mutate(_));
        let is_explained = pending.explanations.is_some();
        let mut requests = Requests {
            frames,
            tokens: &mut self.tokens,
            now,
            is_explained,
            passes_lifetimes: self.passes_lifetimes,
            keyspace: pending.keyspace,
        };
        let before = pending.task.collected_bytes();
        let is_done = pending.task.on_reply(part, reply, &mut requests);
        let after = if is_done { 0 } else { pending.task.collected_bytes() };
        self.collected_bytes = self.collected_bytes + after - before;
        if is_mutation && matches!(pending.task, Task::Batch(_)) {
            self.batches.add_command(entry, frames, start);
        }
        if let Task::Watch(key) = &pending.task {
            self.session.watch.record_read(pending.keyspace, key, reply);
        }
        let mut run = self.session.transaction.as_mut().and_then(|it| it.find_awaiting_run());
        run.iter_mut().for_each(|run| run.record_frame(reply));
        if is_done {
            self.batches.finish_command(entry, frames);
            self.has_barrier = false;
            pending.key_hashes.iter().for_each(|hash| self.keys.remove(*hash));
            self.queue.finish(
                entry,
                output,
                |PendingCommand { task, name, is_resp3, explanations, .. }, out| {
                    if let Some(run) = run {
                        let replies = task.list_replies(reply, now / 1000, is_resp3);
                        replies.iter().for_each(|it| self.refusals.record_reply(name, it));
                        return run.finish_part(replies);
                    }
                    explanations
                        .iter()
                        .for_each(|all| all.start_reply(&mut Encoder { out, is_resp3 }));
                    self.refusals.observe(name, out, |out| {
                        task.write_reply(reply, now / 1000, &mut Encoder { out, is_resp3 });
                    });
                },
            );
        }
    }

    pub(super) fn measure_partial_request(&self) -> usize {
        self.parser.measure_partial_command()
    }

    pub(super) fn count_ignored_bytes(&self) -> usize {
        self.parser.count_ignored_bytes()
    }

    pub(super) fn refuse_partial_request(
        &mut self,
        input: &[u8],
        error: &[u8],
        output: &mut Vec<u8>,
    ) {
        let ranges = self.parser.arguments();
        if let Some(transaction) = &mut self.session.transaction {
            transaction.abort();
        } else if !ranges.is_empty() && (Arguments { input, ranges }).is_command("WATCH") {
            self.session.watch = Watch::Failed;
        }
        self.parser.start_skipping();
        self.refuse_command(&format_error(crate::ErrorCode::Busy, error), output);
    }

    pub(super) fn refuse_pipeline(&mut self, reason: &str, output: &mut Vec<u8>) {
        self.name = OTHER_COMMAND;
        self.refuse_command(&format!("UNSUPPORTED ERR {reason}"), output);
        self.is_closed = true;
    }

    pub(super) fn on_timeout(&mut self, output: &mut Vec<u8>) {
        self.refuse_command(
            "FAILED ERR the rest of the command did not arrive in time: reconnect and send it again",
            output,
        );
        self.is_closed = true;
    }
}
