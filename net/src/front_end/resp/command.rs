//! Decodes the arguments of a Redis command into the operation that the node executes.

use std::collections::BTreeSet;
use std::ops::Range;

use coronet_ring::Expiry;
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};

use super::atomic::{AtomicWrite, BatchTask, WriteReply};
use super::data_types::{Query, SetQuery, TypedCommand, decode_typed};
use super::script::{Rewrite, ScriptCommand};
use super::select::DATABASES;
use super::sets::SetOperation;
use super::table::{COMMANDS, describe_refusal};
use crate::Quorum;
use crate::front_end::text::{decode_opaque, parse_quorum};

/// Most keys of one command; each key becomes a separate request.
const MAX_COMMAND_KEYS: usize = 16_384;
const MAX_PATTERN_BYTES: usize = 1024;
const DEFAULT_SCAN_COUNT: u32 = 10;
const MAX_SCAN_COUNT: u32 = 10_000;
/// Those of Redis; no key has one of the last three.
const TYPE_NAMES: [&str; 6] = ["string", "set", "hash", "list", "zset", "stream"];
/// The exact text of Redis, because clients may match on it.
pub(super) const SYNTAX_ERROR: &str = "ERR syntax error";
pub(super) const INTEGER_ERROR: &str = "ERR value is not an integer or out of range";

/// The arguments of a command, its name included, borrowed from the input.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arguments<'a> {
    pub(super) input: &'a [u8],
    pub(super) ranges: &'a [Range<usize>],
}

impl<'a> Arguments<'a> {
    pub(super) fn len(&self) -> usize {
        self.ranges.len()
    }

    /// The argument at `index`; empty if the command has no such argument.
    pub(super) fn get(&self, index: usize) -> &'a [u8] {
        self.ranges.get(index).and_then(|range| self.input.get(range.clone())).unwrap_or_default()
    }

    pub(super) fn is_command(&self, name: &str) -> bool {
        self.get(0).eq_ignore_ascii_case(name.as_bytes())
    }

    /// The first 32 bytes of an argument in upper case, to match command names and options.
    pub(super) fn read_keyword(&self, index: usize) -> String {
        let bytes = self.get(index);
        String::from_utf8_lossy(&bytes[..bytes.len().min(32)]).to_uppercase()
    }

    pub(super) fn iter_from(self, index: usize) -> impl Iterator<Item = &'a [u8]> {
        (index..self.len()).map(move |index| self.get(index))
    }

    pub(super) fn decode_number(&self, index: usize) -> Result<i64, String> {
        let number = std::str::from_utf8(self.get(index)).ok().and_then(|text| text.parse().ok());
        number.ok_or_else(|| INTEGER_ERROR.to_owned())
    }

    fn decode_quorum(&self, index: usize) -> Result<Quorum, String> {
        let text = self.get(index).to_ascii_lowercase();
        let quorum = std::str::from_utf8(&text).ok().and_then(parse_quorum);
        quorum.ok_or_else(|| {
            format!(
                "ERR invalid quorum '{}': use one, quorum, all, available or a number",
                self.read_keyword(index)
            )
        })
    }
}

/// The property of a value that a read command returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadReply {
    Value,
    Length,
    /// GETRANGE, with its first and last position.
    Range(i64, i64),
    Type,
    /// The remaining lifetime, in units of this many milliseconds.
    TimeToLive(u64),
    /// The expiry since the Unix epoch, in units of this many milliseconds.
    ExpiryTime(u64),
    /// MEMORY USAGE, with the bytes of the key.
    Size(usize),
    /// RENAME of a key to itself: OK, or an error if it is absent.
    Presence,
    /// All siblings with their causal context.
    Siblings,
}

/// The expiry that a command asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Timeout {
    /// If the command takes effect when it is read.
    pub(super) at: Expiry,
    /// Milliseconds from when it takes effect; `None` if it names a point in time, or a past one.
    pub(super) lifetime: Option<u64>,
}

impl From<Expiry> for Timeout {
    fn from(at: Expiry) -> Self {
        Timeout { at, lifetime: None }
    }
}

/// The expiry of a value that replaces another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NewExpiry {
    /// The keyspace's time to live applies.
    Default,
    Keep,
    At(Timeout),
}

impl NewExpiry {
    pub(super) fn time(self) -> Option<Timeout> {
        if let NewExpiry::At(time) = self { Some(time) } else { None }
    }
}

/// Reads a key, then changes its value or expiry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Update {
    /// `None` changes only the expiry, and does nothing if there is no value.
    pub(super) value: Option<Vec<u8>>,
    pub(super) expiry: NewExpiry,
    pub(super) reply: WriteReply,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ManyKeys {
    /// MGET.
    Values,
    /// EXISTS.
    Count,
    /// DEL: counts, then deletes what exists.
    Delete,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ScanOptions {
    pub(super) cursor: u64,
    pub(super) pattern: Vec<u8>,
    pub(super) count: u32,
    pub(super) has_values: bool,
    /// As TYPE returns it.
    pub(super) type_name: Option<&'static str>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Command<'a> {
    Read {
        key: &'a [u8],
        reply: ReadReply,
        r: Quorum,
    },
    Write {
        key: &'a [u8],
        value: &'a [u8],
        expiry: Option<Timeout>,
    },
    /// CORONET.PUT: replies with the new context.
    Put {
        key: &'a [u8],
        value: &'a [u8],
        context: Vec<u8>,
        w: Quorum,
    },
    Update {
        key: &'a [u8],
        update: Update,
    },
    Conditional {
        key: &'a [u8],
        write: AtomicWrite,
    },
    /// EXEC of a transaction on one key.
    Batch {
        key: &'a [u8],
        batch: Box<BatchTask>,
    },
    Typed {
        key: &'a [u8],
        command: Box<TypedCommand>,
    },
    Many {
        keys: Vec<&'a [u8]>,
        kind: ManyKeys,
    },
    /// MSET; each key once.
    WriteMany(Vec<(&'a [u8], &'a [u8])>),
    Scan(ScanOptions),
    CountKeys,
    /// KEYS with its pattern.
    Keys(Vec<u8>),
    Flush {
        has_all_databases: bool,
    },
    Rewrite {
        key: &'a [u8],
        rewrite: Rewrite<'a>,
        /// The whole command, for the replica that runs it.
        words: Vec<&'a [u8]>,
    },
    /// The keys differ.
    Rename {
        from: &'a [u8],
        to: &'a [u8],
    },
    /// At least two keys differ.
    Combine {
        keys: Vec<&'a [u8]>,
        operation: SetOperation,
    },
    /// SELECT of another database than 0.
    Select(i64),
    Watch {
        key: &'a [u8],
    },
    Script(Box<ScriptCommand<'a>>),
    /// A command that concerns only the connection.
    Session,
}

/// The name of a supported command with a possible number of arguments.
#[inline(always)] // its result would go through memory in each GET
pub(super) fn find_name(args: Arguments<'_>) -> Result<&'static str, String> {
    let Some(spec) = COMMANDS.iter().find(|spec| args.is_command(spec.name)) else {
        return Err(describe_refusal(&args.read_keyword(0)));
    };
    let name = spec.name;
    let count = args.len() as i64; // at most 65,536
    if (spec.arity >= 0 && count != spec.arity) || count < -spec.arity {
        return Err(describe_wrong_count(name));
    }
    Ok(name)
}

/// Decodes a command; the error is the text of the reply. `now`: milliseconds since the Unix epoch.
pub(super) fn decode<'a>(args: Arguments<'a>, now: u64) -> Result<Command<'a>, String> {
    decode_named(find_name(args)?, args, now)
}

/// Like [`decode`], with the result of [`find_name`].
pub(super) fn decode_named<'a>(
    name: &'static str,
    args: Arguments<'a>,
    now: u64,
) -> Result<Command<'a>, String> {
    let count = args.len();
    match name {
        "GET" => Ok(build_read(args, ReadReply::Value)),
        "STRLEN" => Ok(build_read(args, ReadReply::Length)),
        "TYPE" => Ok(build_read(args, ReadReply::Type)),
        "TTL" => Ok(build_read(args, ReadReply::TimeToLive(1000))),
        "PTTL" => Ok(build_read(args, ReadReply::TimeToLive(1))),
        "SET" => decode_set(args, now),
        "SETEX" | "PSETEX" => {
            let unit = if name == "SETEX" { 1000 } else { 1 };
            let expiry = Some(add_positive_time(args, 2, now, unit)?);
            Ok(Command::Write { key: args.get(1), value: args.get(3), expiry })
        }
        "GETEX" => decode_getex(args, now),
        "EXPIRE" => decode_expire(args, now, 1000),
        "PEXPIRE" => decode_expire(args, now, 1),
        "EXPIREAT" => decode_expire(args, 0, 1000),
        "PEXPIREAT" => decode_expire(args, 0, 1),
        "PERSIST" => {
            let expiry = NewExpiry::At(Expiry::NEVER.into());
            let update = Update { value: None, expiry, reply: WriteReply::Number };
            Ok(Command::Update { key: args.get(1), update })
        }
        "DEL" | "UNLINK" => {
            let mut seen = BTreeSet::new();
            let keys = args.iter_from(1).filter(|key| seen.insert(*key)).collect();
            build_multi_key_command(keys, ManyKeys::Delete)
        }
        "EXISTS" | "TOUCH" => build_multi_key_command(args.iter_from(1).collect(), ManyKeys::Count),
        "MGET" => build_multi_key_command(args.iter_from(1).collect(), ManyKeys::Values),
        "MSET" if count.is_multiple_of(2) => Err(describe_wrong_count(name)),
        "MSET" => {
            // If a key is repeated, its last value wins.
            let mut seen = BTreeSet::new();
            let indexes = (1..args.len()).step_by(2).rev();
            let last = indexes.filter(|index| seen.insert(args.get(*index)));
            let writes: Vec<_> = last.map(|at| (args.get(at), args.get(at + 1))).collect();
            check_key_count(writes.len())?;
            Ok(Command::WriteMany(writes))
        }
        "SCAN" => decode_scan_options(args, 1).map(Command::Scan),
        "DBSIZE" => Ok(Command::CountKeys),
        "CORONET.GET" => match (args.len(), args.read_keyword(2).as_str()) {
            (2, _) => Ok(build_read(args, ReadReply::Siblings)),
            (4, "R") => {
                let key = args.get(1);
                let r = args.decode_quorum(3)?;
                Ok(Command::Read { key, reply: ReadReply::Siblings, r })
            }
            _ => Err("ERR use CORONET.GET key [R one|quorum|all|N]".to_owned()),
        },
        "CORONET.PUT" => decode_put(args),
        "EXPIRETIME" => Ok(build_read(args, ReadReply::ExpiryTime(1000))),
        "PEXPIRETIME" => Ok(build_read(args, ReadReply::ExpiryTime(1))),
        "SETNX" | "GETSET" | "GETDEL" | "DELIFEQ" => {
            let value = args.get(2);
            let (condition, action, reply) = match name {
                "SETNX" => (Condition::Absent, Action::Put(value), WriteReply::Number),
                "GETSET" => (Condition::Always, Action::Put(value), WriteReply::OldValue),
                "GETDEL" => (Condition::Present, Action::Delete, WriteReply::OldValue),
                _ => (Condition::Equal(value), Action::Delete, WriteReply::Number),
            };
            Ok(build_conditional(args, condition, action, reply))
        }
        "WATCH" if count == 2 => Ok(Command::Watch { key: args.get(1) }),
        "WATCH" => {
            Err("UNSUPPORTED ERR transactions are atomic on one key only: watch one key".to_owned())
        }
        "KEYS" => Ok(Command::Keys(decode_pattern(args.get(1))?)),
        "FLUSHDB" | "FLUSHALL" => match (count, args.read_keyword(1).as_str()) {
            (1, _) | (2, "SYNC" | "ASYNC") => {
                Ok(Command::Flush { has_all_databases: name == "FLUSHALL" })
            }
            _ => Err(SYNTAX_ERROR.to_owned()),
        },
        "SELECT" => match args.decode_number(1)? {
            0 => Ok(Command::Session),
            database @ 1..DATABASES => Ok(Command::Select(database)),
            _ => Err(format!("ERR DB index is out of range: use 0 to {}", DATABASES - 1)),
        },
        "RENAME" if args.get(1) == args.get(2) => Ok(build_read(args, ReadReply::Presence)),
        "RENAME" => Ok(Command::Rename { from: args.get(1), to: args.get(2) }),
        "SINTER" => build_combination(args, SetOperation::Intersection),
        "SUNION" => build_combination(args, SetOperation::Union),
        "SDIFF" => build_combination(args, SetOperation::Difference),
        "EVAL" | "EVALSHA" | "EVAL_RO" | "EVALSHA_RO" => {
            Ok(Command::Script(Box::new(ScriptCommand::decode_eval(name, args)?)))
        }
        "SCRIPT" => Ok(Command::Script(Box::new(ScriptCommand::decode_script(args)?))),
        "GETRANGE" => {
            Ok(build_read(args, ReadReply::Range(args.decode_number(2)?, args.decode_number(3)?)))
        }
        "APPEND" | "SPOP" => {
            let (rewrite, words) = (Rewrite::decode(name, args)?, args.iter_from(0).collect());
            Ok(Command::Rewrite { key: args.get(1), rewrite, words })
        }
        "MEMORY" => decode_memory(args),
        "HSET" | "HMSET" if count % 2 == 1 => Err(describe_wrong_count(name)),
        _ => Ok(decode_typed(name, args)?.unwrap_or(Command::Session)),
    }
}

fn build_read(args: Arguments<'_>, reply: ReadReply) -> Command<'_> {
    Command::Read { key: args.get(1), reply, r: Quorum::DEFAULT }
}

/// With a single key it is a query, which can be part of an atomic transaction.
fn build_combination(args: Arguments<'_>, operation: SetOperation) -> Result<Command<'_>, String> {
    let key = args.get(1);
    check_key_count(args.len() - 1)?;
    if args.iter_from(2).any(|other| other != key) {
        return Ok(Command::Combine { keys: args.iter_from(1).collect(), operation });
    }
    let is_empty = operation == SetOperation::Difference && args.len() > 2;
    let query = Query::Set(if is_empty { SetQuery::NoMembers } else { SetQuery::Members });
    Ok(Command::Typed { key, command: Box::new(TypedCommand::Query(query)) })
}

/// `MEMORY USAGE key [SAMPLES n]`. The whole value is measured, whatever the samples.
fn decode_memory(args: Arguments<'_>) -> Result<Command<'_>, String> {
    match (args.read_keyword(1).as_str(), args.len()) {
        ("USAGE", 2) => return Err(describe_wrong_count("memory|usage")),
        ("USAGE", 3) => {}
        ("USAGE", 5) if args.read_keyword(3) == "SAMPLES" && args.decode_number(4)? >= 0 => {}
        ("USAGE", _) => return Err(SYNTAX_ERROR.to_owned()),
        _ => return Err(describe_refusal("MEMORY")),
    }
    let key = args.get(2);
    Ok(Command::Read { key, reply: ReadReply::Size(key.len()), r: Quorum::DEFAULT })
}

pub(super) fn build_conditional<'a>(
    args: Arguments<'a>,
    condition: Condition<'_>,
    action: Action<'_>,
    reply: WriteReply,
) -> Command<'a> {
    let write = AtomicWrite::new(ConditionalWrite::new(condition, action), None, reply);
    Command::Conditional { key: args.get(1), write }
}

pub(super) fn describe_wrong_count(name: &str) -> String {
    format!("ERR wrong number of arguments for '{}' command", name.to_lowercase())
}

fn build_multi_key_command(keys: Vec<&[u8]>, kind: ManyKeys) -> Result<Command<'_>, String> {
    check_key_count(keys.len())?;
    Ok(Command::Many { keys, kind })
}

fn check_key_count(count: usize) -> Result<(), String> {
    if count <= MAX_COMMAND_KEYS {
        return Ok(());
    }
    Err(format!(
        "UNSUPPORTED ERR the command has {count} keys, the limit is {MAX_COMMAND_KEYS}: use several commands"
    ))
}

fn describe_invalid_expiry(args: Arguments<'_>) -> String {
    format!("ERR invalid expire time in '{}' command", args.read_keyword(0).to_lowercase())
}

/// Adds the argument at index `at`, in units of `unit` milliseconds, to `base`. The argument may be
/// negative. With the base 0 it is a point in time.
fn add_time(args: Arguments<'_>, at: usize, base: u64, unit: i64) -> Result<Timeout, String> {
    let time =
        args.decode_number(at)?.checked_mul(unit).and_then(|time| time.checked_add_unsigned(base));
    let time = time.ok_or_else(|| describe_invalid_expiry(args))?.max(1).unsigned_abs();
    Ok(Timeout { at: Expiry(time), lifetime: (base > 0 && time > base).then(|| time - base) })
}

/// Like [`add_time`], for an argument that must be positive.
fn add_positive_time(
    args: Arguments<'_>,
    at: usize,
    base: u64,
    unit: i64,
) -> Result<Timeout, String> {
    if args.decode_number(at)? > 0 {
        add_time(args, at, base, unit)
    } else {
        Err(describe_invalid_expiry(args))
    }
}

/// EXPIRE and its variants. A time in the past deletes the key.
fn decode_expire(args: Arguments<'_>, base: u64, unit: i64) -> Result<Command<'_>, String> {
    if args.len() > 3 {
        let write = ConditionalWrite::new(decode_expire_condition(args)?, Action::Touch);
        let expiry = Some(add_time(args, 2, base, unit)?);
        let write = AtomicWrite::new(write, expiry, WriteReply::Number);
        return Ok(Command::Conditional { key: args.get(1), write });
    }
    let expiry = NewExpiry::At(add_time(args, 2, base, unit)?);
    let update = Update { value: None, expiry, reply: WriteReply::Number };
    Ok(Command::Update { key: args.get(1), update })
}

/// The errors have the texts of Redis.
fn decode_expire_condition(args: Arguments<'_>) -> Result<Condition<'static>, String> {
    let mut given = [false; 4];
    for option in (3..args.len()).map(|at| args.read_keyword(at)) {
        let at = ["NX", "XX", "GT", "LT"].iter().position(|name| *name == option);
        given[at.ok_or_else(|| format!("ERR Unsupported option {option}"))?] = true;
    }
    let conflict = |names| Err(format!("ERR {names} options at the same time are not compatible"));
    match given {
        [true, false, false, false] => Ok(Condition::Lasting),
        [true, ..] => conflict("NX and XX, GT or LT"),
        [_, _, true, true] => conflict("GT and LT"),
        [_, _, true, false] => Ok(Condition::ExpiresEarlier),
        [_, true, _, true] => Ok(Condition::ExpiresLater),
        [_, false, _, true] => Ok(Condition::LastsLonger),
        [_, _, false, false] => Ok(Condition::Expiring),
    }
}

/// The expiry set by an option such as `EX 10`; `None` for any other option.
fn decode_expiry(args: Arguments<'_>, at: usize, now: u64) -> Result<Option<Timeout>, String> {
    let (now, unit) = match args.read_keyword(at).as_str() {
        "EX" => (now, 1000),
        "PX" => (now, 1),
        "EXAT" => (0, 1000),
        "PXAT" => (0, 1),
        _ => return Ok(None),
    };
    if at + 1 >= args.len() {
        return Err(SYNTAX_ERROR.to_owned());
    }
    add_positive_time(args, at + 1, now, unit).map(Some)
}

fn decode_set<'a>(args: Arguments<'a>, now: u64) -> Result<Command<'a>, String> {
    let key = args.get(1);
    let value = args.get(2);
    let mut expiry = NewExpiry::Default;
    let mut returns_old = false;
    let mut condition = Condition::Always;
    let mut at = 3;
    while at < args.len() {
        let option = args.read_keyword(at);
        let time = decode_expiry(args, at, now)?;
        match (option.as_str(), time) {
            (_, Some(time)) if expiry == NewExpiry::Default => {
                expiry = NewExpiry::At(time);
                at += 1;
            }
            ("KEEPTTL", None) if expiry == NewExpiry::Default => expiry = NewExpiry::Keep,
            ("GET", None) => returns_old = true,
            ("NX", None) if matches!(condition, Condition::Always | Condition::Absent) => {
                condition = Condition::Absent;
            }
            ("XX", None) if matches!(condition, Condition::Always | Condition::Present) => {
                condition = Condition::Present;
            }
            ("IFEQ", None) if condition == Condition::Always && at + 1 < args.len() => {
                at += 1;
                condition = Condition::Equal(args.get(at));
            }
            _ => return Err(SYNTAX_ERROR.to_owned()),
        }
        at += 1;
    }
    if returns_old || !matches!(condition, Condition::Always) {
        let mut write = ConditionalWrite::new(condition, Action::Put(value));
        write.keeps_expiry = expiry == NewExpiry::Keep;
        let reply = if returns_old { WriteReply::OldValue } else { WriteReply::Ok };
        let write = AtomicWrite::new(write, expiry.time(), reply);
        return Ok(Command::Conditional { key, write });
    }
    if expiry != NewExpiry::Keep {
        return Ok(Command::Write { key, value, expiry: expiry.time() });
    }
    let update = Update { value: Some(value.to_vec()), expiry, reply: WriteReply::Ok };
    Ok(Command::Update { key, update })
}

fn decode_getex<'a>(args: Arguments<'a>, now: u64) -> Result<Command<'a>, String> {
    let key = args.get(1);
    let expiry = match (args.len(), args.read_keyword(2).as_str()) {
        (2, _) => {
            let reply = ReadReply::Value;
            let r = Quorum::DEFAULT;
            return Ok(Command::Read { key, reply, r });
        }
        (3, "PERSIST") => Expiry::NEVER.into(),
        (4, _) => decode_expiry(args, 2, now)?.ok_or(SYNTAX_ERROR)?,
        _ => return Err(SYNTAX_ERROR.to_owned()),
    };
    let expiry = NewExpiry::At(expiry);
    let reply = WriteReply::OldValue;
    Ok(Command::Update { key, update: Update { value: None, expiry, reply } })
}

fn decode_pattern(pattern: &[u8]) -> Result<Vec<u8>, String> {
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(format!(
            "UNSUPPORTED ERR the pattern exceeds {MAX_PATTERN_BYTES} bytes: shorten it"
        ));
    }
    Ok(pattern.to_vec())
}

/// The arguments of SCAN, HSCAN or SSCAN from the cursor on, which has the index `start`.
pub(super) fn decode_scan_options(
    args: Arguments<'_>,
    start: usize,
) -> Result<ScanOptions, String> {
    let cursor = std::str::from_utf8(args.get(start)).ok().and_then(|text| text.parse().ok());
    let cursor = cursor.ok_or_else(|| "ERR invalid cursor".to_owned())?;
    let mut options = ScanOptions {
        cursor,
        pattern: b"*".to_vec(),
        count: DEFAULT_SCAN_COUNT,
        has_values: true,
        type_name: None,
    };
    let mut indexes = start + 1..args.len();
    while let Some(option) = indexes.next().map(|at| args.read_keyword(at)) {
        if option == "NOVALUES" && args.is_command("HSCAN") {
            options.has_values = false;
            continue;
        }
        let at = indexes.next().ok_or(SYNTAX_ERROR)?;
        match option.as_str() {
            "MATCH" => options.pattern = decode_pattern(args.get(at))?,
            "COUNT" => {
                let number = u32::try_from(args.decode_number(at)?).ok().filter(|count| *count > 0);
                options.count = number.ok_or(SYNTAX_ERROR)?.min(MAX_SCAN_COUNT);
            }
            "TYPE" if args.is_command("SCAN") => {
                let name = args.read_keyword(at).to_lowercase();
                let known = TYPE_NAMES.into_iter().find(|known| *known == name);
                options.type_name =
                    Some(known.ok_or_else(|| format!("ERR unknown type name '{name}'"))?);
            }
            _ => return Err(SYNTAX_ERROR.to_owned()),
        }
    }
    Ok(options)
}

fn decode_put<'a>(args: Arguments<'a>) -> Result<Command<'a>, String> {
    let usage = "ERR use CORONET.PUT key value [CONTEXT context] [W one|quorum|all|N]";
    let key = args.get(1);
    let value = args.get(2);
    let mut context = Vec::new();
    let mut w = Quorum::DEFAULT;
    if args.len().is_multiple_of(2) {
        return Err(usage.to_owned());
    }
    for at in (3..args.len()).step_by(2) {
        match args.read_keyword(at).as_str() {
            "CONTEXT" => {
                context = decode_opaque(args.get(at + 1))
                    .ok_or("ERR invalid context: use one that CORONET.GET or PUT has returned")?;
            }
            "W" => w = args.decode_quorum(at + 1)?,
            _ => return Err(usage.to_owned()),
        }
    }
    Ok(Command::Put { key, value, context, w })
}
