//! Reads the commands of one connection, admits them, and starts each in its turn.

mod exec;
mod start;

use std::collections::BTreeMap;

use coronet_wire::{Limits, ReplyFrame, Status};

use super::arguments::Arguments;
use super::command::Command;
use super::decode::{decode_named, find_name};
use super::errors::format_error;
use super::login::{Admission, RespLogin};
use super::parse::{CommandLimits, CommandParser, describe_malformed};
use super::pipeline::{PendingCommand, Pipeline};
use super::reply::Encoder;
use super::requests::Requests;
use super::script::LastCommand;
use super::session::Session;
use super::share::ClusterClient;
use super::table::{self, OTHER_COMMAND};
use super::view::{CommandCounts, NodeView, Refusals};
use super::watch::Watch;
use super::{NodeState, cluster, empty_key, explain};
use crate::RequestQueue;
use crate::queue::KeyUse;
use crate::{FrontEndConfig, ReadOutcome, TokenSource, Transactions, write_login};

/// Bytes that a command may have besides its values: names, lengths and options.
const COMMAND_OVERHEAD_BYTES: usize = 1 << 20;

/// The RESP state of one client connection.
#[derive(Debug)]
pub(crate) struct RespConnection {
    limits: Limits,
    command_limits: CommandLimits,
    partitions: u32,
    parser: CommandParser,
    pipeline: Pipeline,
    tokens: TokenSource,
    session: Session,
    pub transactions: Transactions,
    is_closed: bool,
    /// The node is about to stop, so no further command starts.
    pub is_held: bool,
    /// Of the command that is being read.
    name: &'static str,
    last_command: LastCommand,
    cluster_client: Option<ClusterClient>,
}

impl RespConnection {
    pub fn new(config: FrontEndConfig, tokens: TokenSource) -> Self {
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
            pipeline: Pipeline::new(tokens.seed),
            session: Session::new((tokens.seed[0] >> 1) as i64),
            tokens,
            transactions: Transactions::default(),
            is_closed: false,
            is_held: false,
            name: OTHER_COMMAND,
            last_command: LastCommand::default(),
            cluster_client: None,
        }
    }

    pub fn require_login(&mut self, has_certificate: bool) {
        self.session.login = Some(RespLogin::new(has_certificate));
    }

    pub fn serve_cluster_client(&mut self, view: &NodeView) {
        self.cluster_client = Some(ClusterClient::new(view));
    }

    pub fn take_counts(&mut self) -> (CommandCounts, BTreeMap<&'static str, Refusals>) {
        self.pipeline.take_counts()
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    pub fn held_bytes(&self) -> usize {
        self.pipeline.held_bytes()
    }

    pub fn queued_bytes(&self) -> usize {
        self.session.transaction.as_ref().map_or(0, |transaction| transaction.bytes())
            + self.pipeline.count_request_bytes()
    }

    /// Whether one command sends a long series of requests.
    pub fn is_streaming(&self) -> bool {
        self.pipeline.has_barrier()
            || self.session.transaction.as_ref().is_some_and(|it| it.is_running())
    }

    pub fn has_running_command(&self) -> bool {
        !self.pipeline.is_empty() || self.is_streaming()
    }

    pub fn read_request(
        &mut self,
        input: &[u8],
        node: &NodeState<'_>,
        to_node: &mut RequestQueue,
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
            Ok(None) => {
                self.last_command.record_partial_command(self.pipeline.is_empty());
                return ReadOutcome::Incomplete;
            }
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
        let is_alone = self.pipeline.is_empty() && self.session.transaction.is_none();
        self.last_command.record_command(arguments, length == input.len(), is_alone);
        let start = output.len();
        let is_started = self.execute_command(arguments, node, to_node, output);
        self.last_command.mark_failure(output, start);
        self.parser = parser;
        if !is_started {
            self.last_command = LastCommand::Pipelined;
            return ReadOutcome::Blocked;
        }
        self.pipeline.count_command();
        ReadOutcome::Bytes(length)
    }

    /// Starts or completes a command; false if it must wait for another one with the same key.
    fn execute_command(
        &mut self,
        args: Arguments<'_>,
        node: &NodeState<'_>,
        to_node: &mut RequestQueue,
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
        if self.pipeline.has_barrier() || (self.is_held && !self.is_streaming()) {
            return false;
        }
        if self.session.transaction.is_some() {
            match (args.read_keyword(0).as_str(), args.len()) {
                ("EXEC", 1) => return self.execute_transaction(node, to_node, output),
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
                Admission::Login(_) if !self.pipeline.is_empty() => return false,
                Admission::Login(credentials) => {
                    login.start_login();
                    write_login(credentials, self.pipeline.push_login(), to_node);
                    return false;
                }
            }
        }
        self.try_redirect(args, node, output) || self.run_command(args, node, to_node, output)
    }

    #[inline(always)]
    fn try_redirect(
        &mut self,
        args: Arguments<'_>,
        node: &NodeState<'_>,
        output: &mut Vec<u8>,
    ) -> bool {
        let error =
            self.cluster_client.as_ref().map(|_| cluster::find_redirection(args, node.find_view));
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
        to_node: &mut RequestQueue,
        output: &mut Vec<u8>,
    ) -> bool {
        let (args, is_explained) = explain::strip_prefix(args);
        let name = find_name(args);
        self.name =
            name.as_ref().copied().unwrap_or_else(|_| table::find_label(&args.read_keyword(0)));
        let now = node.context.now / 1000;
        let command = match name.and_then(|name| decode_named(name, args, now)) {
            Ok(Command::Session) if is_explained => {
                self.refuse_command(
                    "ERR CORONET.EXPLAIN takes a command that reads or writes keys",
                    output,
                );
                return true;
            }
            Ok(Command::Session) => {
                self.pipeline.push_command_reply(self.name, output, |out| {
                    self.session.execute_command(args, node, out);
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
        self.start_command(command, is_explained, node, to_node, output)
    }

    #[inline(always)] // as `run_command`
    fn start_command(
        &mut self,
        command: Command<'_>,
        is_explained: bool,
        node: &NodeState<'_>,
        to_node: &mut RequestQueue,
        output: &mut Vec<u8>,
    ) -> bool {
        let is_barrier = command.is_barrier();
        if is_barrier && !self.pipeline.is_empty() {
            return false;
        }
        if command.needs_runner() && !self.pipeline.has_room_for_script() {
            return false;
        }
        if let Err(error) = self.check_sizes(&command) {
            if matches!(command, Command::Watch { .. }) {
                self.session.watch = Watch::Failed;
            }
            self.refuse_command(&error, output);
            return true;
        }
        let key_hashes = command.hash_keys();
        let key_use = match command.key_use() {
            // A probe reads before it writes.
            KeyUse::Write if matches!(self.session.watch, Watch::Key(_)) => KeyUse::Update,
            key_use => key_use,
        };
        let is_ordered = node.context.writes_are_ordered;
        if key_hashes.iter().any(|hash| self.pipeline.has_conflict(*hash, key_use, is_ordered)) {
            return false;
        }
        let task = match self.start_task(command, is_explained, node, to_node) {
            Ok(task) => task,
            Err(reply) => {
                self.pipeline.push_command_reply(self.name, output, |out| out.extend(reply));
                return true;
            }
        };
        let pending = PendingCommand {
            task,
            name: self.name,
            keyspace: self.session.keyspace,
            is_resp3: self.session.is_resp3,
            key_hashes,
            explanations: is_explained.then(Box::default),
        };
        self.pipeline.push(pending, key_use, is_barrier);
        true
    }

    /// Checks key and value sizes early, before the command has taken effect in part.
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
        let encode = |out: &mut Vec<u8>| Encoder { out, is_resp3 }.write_error(text);
        self.pipeline.push_command_reply(self.name, output, encode);
    }

    pub fn on_reply(
        &mut self,
        reply: &ReplyFrame<'_>,
        now: u64,
        to_node: &mut RequestQueue,
        output: &mut Vec<u8>,
    ) {
        let requests = Requests {
            to_node,
            tokens: &mut self.tokens,
            now,
            is_explained: false,
            keyspace: self.session.keyspace,
        };
        self.is_closed |= self.pipeline.is_refused_login(reply);
        let start = output.len();
        self.pipeline.on_reply(reply, &mut self.session, requests, output);
        if matches!(reply.header.status, Status::Error(_)) {
            self.last_command.mark_failure(output, start);
        }
    }

    pub fn measure_partial_request(&self) -> usize {
        self.parser.measure_partial_command()
    }

    pub fn count_ignored_bytes(&self) -> usize {
        self.parser.count_ignored_bytes()
    }

    pub fn refuse_partial_request(&mut self, input: &[u8], error: &[u8], output: &mut Vec<u8>) {
        let ranges = self.parser.arguments();
        if let Some(transaction) = &mut self.session.transaction {
            transaction.abort();
        } else if !ranges.is_empty() && (Arguments { input, ranges }).is_command("WATCH") {
            self.session.watch = Watch::Failed;
        }
        self.parser.start_skipping();
        self.refuse_command(&format_error(coronet_wire::ErrorCode::Busy, error), output);
    }

    pub fn refuse_pipeline(&mut self, reason: &str, output: &mut Vec<u8>) {
        self.name = OTHER_COMMAND;
        self.refuse_command(&format!("UNSUPPORTED ERR {reason}"), output);
        self.is_closed = true;
    }

    pub fn on_timeout(&mut self, output: &mut Vec<u8>) {
        self.refuse_command(
            "FAILED ERR the rest of the command did not arrive in time: reconnect and send it again",
            output,
        );
        self.is_closed = true;
    }
}
