//! Decodes the arguments of a Redis command into a [`Command`].

use std::collections::BTreeSet;

use coronet_ring::Expiry;
use coronet_ring::consensus::{Action, Condition, ConditionalWrite};
use coronet_wire::Quorum;

use super::arguments::{Arguments, SYNTAX_ERROR};
use super::atomic::{AtomicWrite, WriteReply};
use super::command::{Command, ManyKeys, NewExpiry, ReadReply, ScanOptions, Timeout, Update};
use super::data_types::{Query, SetQuery, TypedCommand, decode_typed};
use super::script::{Rewrite, ScriptCommand};
use super::select::DATABASES;
use super::sets::SetOperation;
use super::table::{COMMANDS, describe_refusal};
use crate::text::decode_opaque;

/// Most keys of one command; each key becomes a separate request.
const MAX_COMMAND_KEYS: usize = 16_384;
const MAX_PATTERN_BYTES: usize = 1024;
const DEFAULT_SCAN_COUNT: u32 = 10;
const MAX_SCAN_COUNT: u32 = 10_000;
/// Those of Redis; no key has one of the last three.
const TYPE_NAMES: [&str; 6] = ["string", "set", "hash", "list", "zset", "stream"];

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
pub(super) fn decode_command<'a>(args: Arguments<'a>, now: u64) -> Result<Command<'a>, String> {
    decode_named(find_name(args)?, args, now)
}

/// Like [`decode_command`], with the result of [`find_name`].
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
