//! The commands that are served, and why others are not.

/// A command's metadata, as COMMAND reports it.
#[derive(Debug, Clone, Copy)]
pub(super) struct CommandSpec {
    pub(super) name: &'static str,
    /// Number of arguments, the name included; negative: at least as many.
    pub(super) arity: i64,
    pub(super) is_write: bool,
    /// Positions of the first and last key and their distance; 0: none.
    pub(super) keys: (i64, i64, i64),
}

const fn spec(
    name: &'static str,
    arity: i64,
    is_write: bool,
    keys: (i64, i64, i64),
) -> CommandSpec {
    CommandSpec { name, arity, is_write, keys }
}

/// The supported commands, most frequent first because the lookup is linear.
pub(super) const COMMANDS: &[CommandSpec] = &[
    spec("GET", 2, false, (1, 1, 1)),
    spec("SET", -3, true, (1, 1, 1)),
    spec("MGET", -2, false, (1, -1, 1)),
    spec("MSET", -3, true, (1, -1, 2)),
    spec("DEL", -2, true, (1, -1, 1)),
    spec("PING", -1, false, (0, 0, 0)),
    spec("EXISTS", -2, false, (1, -1, 1)),
    spec("EXPIRE", -3, true, (1, 1, 1)),
    spec("SETEX", 4, true, (1, 1, 1)),
    spec("GETEX", -2, true, (1, 1, 1)),
    spec("TTL", 2, false, (1, 1, 1)),
    spec("PTTL", 2, false, (1, 1, 1)),
    spec("PEXPIRE", -3, true, (1, 1, 1)),
    spec("EXPIREAT", -3, true, (1, 1, 1)),
    spec("PEXPIREAT", -3, true, (1, 1, 1)),
    spec("PERSIST", 2, true, (1, 1, 1)),
    spec("PSETEX", 4, true, (1, 1, 1)),
    spec("STRLEN", 2, false, (1, 1, 1)),
    spec("TYPE", 2, false, (1, 1, 1)),
    spec("UNLINK", -2, true, (1, -1, 1)),
    spec("SCAN", -2, false, (0, 0, 0)),
    spec("DBSIZE", 1, false, (0, 0, 0)),
    spec("CORONET.GET", -2, false, (1, 1, 1)),
    spec("CORONET.PUT", -3, true, (1, 1, 1)),
    spec("CORONET.EXPLAIN", -2, true, (0, 0, 0)),
    spec("AUTH", -2, false, (0, 0, 0)),
    spec("CLIENT", -2, false, (0, 0, 0)),
    spec("COMMAND", -1, false, (0, 0, 0)),
    spec("CONFIG", -2, false, (0, 0, 0)),
    spec("ECHO", 2, false, (0, 0, 0)),
    spec("HELLO", -1, false, (0, 0, 0)),
    spec("INFO", -1, false, (0, 0, 0)),
    spec("QUIT", -1, false, (0, 0, 0)),
    spec("RESET", 1, false, (0, 0, 0)),
    spec("SELECT", 2, false, (0, 0, 0)),
];

const REFUSED_COMMANDS: &[(&[&str], &str)] = &[
    (
        &["MULTI", "EXEC", "DISCARD", "WATCH", "UNWATCH"],
        "there are no transactions, because replicas accept writes independently",
    ),
    (
        &[
            "INCR",
            "DECR",
            "INCRBY",
            "DECRBY",
            "INCRBYFLOAT",
            "APPEND",
            "SETRANGE",
            "GETSET",
            "GETDEL",
            "SETNX",
            "MSETNX",
            "SETBIT",
        ],
        "two replicas could do it at the same time, and one result would be lost; read with \
         CORONET.GET, then write with CORONET.PUT and the context",
    ),
    (&["EVAL", "EVALSHA", "SCRIPT", "FUNCTION", "FCALL"], "there are no scripts"),
    (
        &["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "UNSUBSCRIBE", "PUBLISH", "MONITOR"],
        "there are no channels",
    ),
    (
        &["KEYS", "RANDOMKEY", "FLUSHALL", "FLUSHDB"],
        "it would take long in a large database; use SCAN",
    ),
];

/// The error reply to an unsupported or unknown command.
pub(super) fn describe_refusal(name: &str) -> String {
    match REFUSED_COMMANDS.iter().find(|(names, _)| names.contains(&name)) {
        Some((_, reason)) => format!("ERR {name} is not supported: {reason}"),
        None => format!(
            "ERR unknown command '{name}': there are strings, but no data structures; COMMAND lists \
             what is supported"
        ),
    }
}
