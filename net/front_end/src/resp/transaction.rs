//! MULTI and EXEC. A transaction on one key becomes one atomic command: a batch, or with a script the
//! steps that the deciding replica runs. Any other runs [key by key](super::key_by_key).

use std::ops::Range;

use coronet_ring::KeyspaceId;
use coronet_ring::consensus::{
    Action, Batch, Condition, ConditionalWrite, ScriptAccess, ScriptCall, ScriptForm,
};

use super::NodeState;
use super::arguments::Arguments;
use super::atomic::{AtomicStep, AtomicWrite, BatchTask, WriteReply};
use super::command::{Command, ManyKeys, ReadReply};
use super::data_types::TypedCommand;
use super::decode::{decode_command, find_name};
use super::key_by_key::KeyByKey;
use super::repetition::check_repetition;
use super::reply::Encoder;
use super::script::Caller;
use super::session::Session;
use super::watch::{Watch, WatchedKey};
use crate::Transactions;

/// Commands that change how the following ones are read, or whose reply or work is out of
/// proportion to their length.
pub(super) const REFUSED_COMMANDS: [&str; 9] =
    ["AUTH", "HELLO", "SELECT", "WATCH", "COMMAND", "CLUSTER", "CORONET.EXPLAIN", "HSCAN", "SSCAN"];
/// For a transaction that needs a runner, which cannot be paused.
const MAX_STEPS: usize = 1024;
pub(super) const QUEUED: &[u8] = b"+QUEUED\r\n";
/// The exact text of Redis, because clients may match on it.
pub(super) const ABORT_ERROR: &str = "EXECABORT Transaction discarded because of previous errors.";
const WATCH_ERROR: &str =
    "EXECABORT WATCH has failed, or it and the transaction name several keys: use one key";

#[derive(Debug)]
pub(super) struct QueuedCommand {
    input: Vec<u8>,
    ranges: Vec<Range<usize>>,
}

impl QueuedCommand {
    pub(super) fn arguments(&self) -> Arguments<'_> {
        Arguments { input: &self.input, ranges: &self.ranges }
    }
}

/// The keys that the commands name.
#[derive(Debug, Default, PartialEq, Eq)]
enum Scope {
    #[default]
    NoKey,
    OneKey(Vec<u8>),
    SeveralKeys,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Queuing,
    /// With the reply to EXEC.
    Aborted(&'static str),
    Running(Box<KeyByKey>),
}

#[derive(Debug, Default)]
pub(super) struct Transaction {
    phase: Phase,
    commands: Vec<QueuedCommand>,
    scope: Scope,
    bytes: usize,
    /// Its only command is a script, which is atomic by itself.
    is_lone_script: bool,
    needs_runner: bool,
    watched: Option<Box<WatchedKey>>,
}

impl Transaction {
    pub(super) fn new(watch: Watch, keyspace: KeyspaceId) -> Self {
        match watch {
            Watch::None => Transaction::default(),
            Watch::Key(watched) if watched.keyspace == keyspace => {
                let scope = Scope::OneKey(watched.key.clone());
                Transaction { scope, watched: Some(watched), ..Transaction::default() }
            }
            _ => Transaction { phase: Phase::Aborted(WATCH_ERROR), ..Transaction::default() },
        }
    }

    /// `None` if the transaction runs key by key.
    pub(super) fn find_batch_key(&self) -> Option<&[u8]> {
        match &self.scope {
            Scope::OneKey(key) if !self.is_lone_script => Some(key),
            _ => None,
        }
    }

    pub(super) fn needs_runner(&self) -> bool {
        self.needs_runner
    }

    pub(super) fn watched(&self) -> Option<&WatchedKey> {
        self.watched.as_deref()
    }

    /// Whether the unsent replies are those to MULTI and to the queued commands, and no others.
    pub(super) fn has_only_confirmations(&self, output: &[u8]) -> bool {
        let queued = std::iter::repeat_n(QUEUED, self.commands.len());
        output.strip_prefix(b"+OK\r\n").is_some_and(|rest| rest.chunks(QUEUED.len()).eq(queued))
    }

    /// The memory of the queued commands, and of their replies so far.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + if let Phase::Running(run) = &self.phase { run.reply_bytes() } else { 0 }
    }

    pub(super) fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running(_))
    }

    pub(super) fn abort(&mut self) {
        *self = Transaction { phase: Phase::Aborted(ABORT_ERROR), ..Transaction::default() };
    }

    /// `command`: `None` if its arguments are invalid, which is its result in EXEC, as in Redis.
    pub(super) fn queue_command(
        &mut self,
        args: Arguments<'_>,
        command: Option<&Command<'_>>,
        max_bytes: usize,
    ) -> Result<(), String> {
        let name = find_name(args)?;
        if REFUSED_COMMANDS.contains(&name) {
            return Err(format!(
                "UNSUPPORTED ERR {name} is not allowed in a transaction: send it outside"
            ));
        }
        if matches!(self.phase, Phase::Aborted(_)) {
            return Ok(());
        }
        let input = &args.input[..args.ranges.last().map_or(0, |range| range.end)];
        self.bytes += input.len() + size_of_val(args.ranges) + size_of::<QueuedCommand>();
        if self.bytes > max_bytes {
            return Err(format!(
                "UNSUPPORTED ERR the transaction exceeds {max_bytes} bytes: split it"
            ));
        }
        self.is_lone_script = matches!(command, Some(Command::Script(_)))
            && self.commands.is_empty()
            && self.watched.is_none();
        self.needs_runner |= command.is_some_and(Command::needs_runner);
        match command {
            Some(command) if command.is_barrier() => self.scope = Scope::SeveralKeys,
            Some(command) => command.for_each_key(|key| match &self.scope {
                Scope::NoKey => self.scope = Scope::OneKey(key.to_vec()),
                Scope::OneKey(only) if only == key => {}
                _ => self.scope = Scope::SeveralKeys,
            }),
            None => {}
        }
        self.commands.push(QueuedCommand { input: input.to_vec(), ranges: args.ranges.to_vec() });
        Ok(())
    }

    /// Plans the run at the first call. `now`: milliseconds since the Unix epoch.
    pub(super) fn run_key_by_key(
        &mut self,
        allowed: Transactions,
        max_value_bytes: usize,
        now: u64,
    ) -> Result<&mut KeyByKey, String> {
        if matches!(self.phase, Phase::Queuing) {
            self.check_scope(allowed, now)?;
            let run = KeyByKey::new(std::mem::take(&mut self.commands), max_value_bytes, now)?;
            self.phase = Phase::Running(Box::new(run));
        }
        match &mut self.phase {
            Phase::Running(run) => Ok(run),
            Phase::Aborted(error) => Err((*error).to_owned()),
            Phase::Queuing => Err(ABORT_ERROR.to_owned()),
        }
    }

    fn check_scope(&self, allowed: Transactions, now: u64) -> Result<(), String> {
        match allowed {
            _ if self.watched.is_some() => Err(WATCH_ERROR.to_owned()),
            _ if self.scope != Scope::SeveralKeys => Ok(()),
            Transactions::Atomic => {
                Err("EXECABORT a transaction on several keys is not atomic, and \
                        resp.transactions is \"atomic\": send the commands without MULTI"
                    .to_owned())
            }
            Transactions::Repeatable => check_repetition(&self.commands, now).map_err(|reason| {
                format!(
                    "EXECABORT a transaction on several keys can stop halfway, and this one cannot \
                     be sent again, because {reason}: send the commands without MULTI, or put the \
                     values into one key"
                )
            }),
            Transactions::All => Ok(()),
        }
    }

    /// The run, if the pending command of the connection is a part of it.
    pub(super) fn find_awaiting_run(&mut self) -> Option<&mut KeyByKey> {
        let Phase::Running(run) = &mut self.phase else { return None };
        run.is_awaiting().then_some(run)
    }

    /// For a transaction on one key.
    pub(super) fn build_batch(
        &self,
        session: &mut Session,
        node: &NodeState<'_>,
    ) -> Result<BatchTask, String> {
        let now = node.context.now / 1000;
        self.check_length(Batch::MAX_STEPS)?;
        let commands = self.commands.iter().map(QueuedCommand::arguments);
        let steps = commands.zip(0..).map(|(args, at)| {
            let mut out = Vec::new();
            match decode_command(args, now) {
                Ok(Command::Session) => session.execute_command(args, node, &mut out),
                Ok(mut command) => {
                    command.set_seed(|| node.context.now << 14 | at);
                    return to_atomic_step(command).ok_or_else(|| describe_exclusion(args));
                }
                Err(text) => Encoder { out: &mut out, is_resp3: false }.write_error(&text),
            }
            Ok(AtomicStep::Known(out))
        });
        let steps = steps.collect::<Result<_, _>>()?;
        Ok(BatchTask::from_transaction(steps, self.watched.clone(), now))
    }

    /// For a transaction on one key that needs a runner. Returns an encoded call for each command.
    pub(super) fn build_steps(
        &self,
        session: &mut Session,
        node: &NodeState<'_>,
        caller: &Caller<'_>,
    ) -> Result<Vec<Vec<u8>>, String> {
        self.check_length(MAX_STEPS)?;
        let (key, keyspace, is_resp3) = (self.find_batch_key(), session.keyspace, session.is_resp3);
        let decode = |args| decode_command(args, node.context.now / 1000);
        let commands = self.commands.iter().map(QueuedCommand::arguments);
        // The node leaves the rights of a call with Lua to the front end.
        let has_lua = commands.clone().any(|args| matches!(decode(args), Ok(Command::Script(_))));
        let can_write = !has_lua || (node.scripts.authorize)(keyspace, key)?;
        let access = if can_write { ScriptAccess::Write } else { ScriptAccess::ReadByRights };
        let encode = |form, source: &[u8], arguments| {
            ScriptCall { access, form, is_resp3, key, source, arguments }.encode()
        };
        let steps = commands.map(|args| {
            let mut out = Vec::new();
            let encoder = &mut Encoder { out: &mut out, is_resp3 };
            match decode(args) {
                Ok(Command::Session) => session.execute_command(args, node, encoder.out),
                Ok(Command::Script(script)) => match script.prepare(caller, keyspace, encoder) {
                    Ok(Some(script)) => return Ok(script.call),
                    Ok(None) => {}
                    Err(text) if text.starts_with("NOSCRIPT") => encoder.write_error(&text),
                    Err(text) => return Err(text),
                },
                Ok(command)
                    if command.needs_runner()
                        || decode(args).ok().and_then(to_atomic_step).is_some() =>
                {
                    return Ok(encode(ScriptForm::Command, &[], args.iter_from(0).collect()));
                }
                Ok(_) => return Err(describe_exclusion(args)),
                Err(text) => encoder.write_error(&text),
            }
            Ok(encode(ScriptForm::Reply, &out, Vec::new()))
        });
        steps.collect()
    }

    fn check_length(&self, limit: usize) -> Result<(), String> {
        match self.commands.len() {
            count if count <= limit => Ok(()),
            count => Err(format!(
                "EXECABORT the transaction has {count} commands, the limit for one key is {limit}: split it"
            )),
        }
    }
}

fn describe_exclusion(args: Arguments<'_>) -> String {
    let name = args.read_keyword(0);
    format!("EXECABORT this {name} cannot be part of an atomic write: send it outside")
}

pub(super) fn to_atomic_step(command: Command<'_>) -> Option<AtomicStep> {
    let write = |condition, action, expiry, reply| {
        AtomicStep::Write(AtomicWrite::new(ConditionalWrite::new(condition, action), expiry, reply))
    };
    Some(match command {
        Command::Read { reply, .. } if reply != ReadReply::Siblings => AtomicStep::Read(reply),
        Command::Write { value, expiry, .. } => {
            write(Condition::Always, Action::Put(value), expiry, WriteReply::Ok)
        }
        Command::WriteMany(writes) => {
            write(Condition::Always, Action::Put(writes.first()?.1), None, WriteReply::Ok)
        }
        Command::Many { kind: ManyKeys::Delete, .. } => {
            write(Condition::Present, Action::Delete, None, WriteReply::Number)
        }
        Command::Many { kind: ManyKeys::Count, keys } => AtomicStep::Count(keys.len()),
        Command::Many { kind: ManyKeys::Values, keys } => AtomicStep::Values(keys.len()),
        Command::Conditional { write, .. } => AtomicStep::Write(write),
        Command::Update { update, .. } => AtomicStep::Write(AtomicWrite::from_update(&update)),
        Command::Typed { command, .. } => match *command {
            TypedCommand::Query(query) => AtomicStep::Query(query),
            TypedCommand::Mutate(mutate) => AtomicStep::Write(mutate.to_atomic_write()),
        },
        _ => return None,
    })
}
