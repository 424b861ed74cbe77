//! The commands that are served, and why others are not.

/// A command's metadata, as COMMAND reports it.
#[derive(Debug, Clone, Copy)]
pub(super) struct CommandSpec {
    pub(super) name: &'static str,
    /// Number of arguments, the name included; `-n` means at least `n`.
    pub(super) arity: i64,
    pub(super) is_write: bool,
    /// Positions of the first and last key and their distance; 0: none.
    pub(super) keys: (i64, i64, i64),
}

const fn define_command(
    name: &'static str,
    arity: i64,
    is_write: bool,
    keys: (i64, i64, i64),
) -> CommandSpec {
    CommandSpec { name, arity, is_write, keys }
}

/// The supported commands, most frequent first because the lookup is linear.
pub(super) const COMMANDS: &[CommandSpec] = &[
    define_command("GET", 2, false, (1, 1, 1)),
    define_command("SET", -3, true, (1, 1, 1)),
    define_command("MGET", -2, false, (1, -1, 1)),
    define_command("MSET", -3, true, (1, -1, 2)),
    define_command("DEL", -2, true, (1, -1, 1)),
    define_command("PING", -1, false, (0, 0, 0)),
    define_command("EXISTS", -2, false, (1, -1, 1)),
    define_command("EXPIRE", -3, true, (1, 1, 1)),
    define_command("SETEX", 4, true, (1, 1, 1)),
    define_command("GETEX", -2, true, (1, 1, 1)),
    define_command("TTL", 2, false, (1, 1, 1)),
    define_command("PTTL", 2, false, (1, 1, 1)),
    define_command("PEXPIRE", -3, true, (1, 1, 1)),
    define_command("EXPIREAT", -3, true, (1, 1, 1)),
    define_command("PEXPIREAT", -3, true, (1, 1, 1)),
    define_command("PERSIST", 2, true, (1, 1, 1)),
    define_command("PSETEX", 4, true, (1, 1, 1)),
    define_command("STRLEN", 2, false, (1, 1, 1)),
    define_command("TYPE", 2, false, (1, 1, 1)),
    define_command("UNLINK", -2, true, (1, -1, 1)),
    define_command("SCAN", -2, false, (0, 0, 0)),
    define_command("DBSIZE", 1, false, (0, 0, 0)),
    define_command("CORONET.GET", -2, false, (1, 1, 1)),
    define_command("CORONET.PUT", -3, true, (1, 1, 1)),
    define_command("CORONET.EXPLAIN", -2, true, (0, 0, 0)),
    define_command("AUTH", -2, false, (0, 0, 0)),
    define_command("CLIENT", -2, false, (0, 0, 0)),
    define_command("COMMAND", -1, false, (0, 0, 0)),
    define_command("CONFIG", -2, false, (0, 0, 0)),
    define_command("ECHO", 2, false, (0, 0, 0)),
    define_command("HELLO", -1, false, (0, 0, 0)),
    define_command("INFO", -1, false, (0, 0, 0)),
    define_command("QUIT", -1, false, (0, 0, 0)),
    define_command("RESET", 1, false, (0, 0, 0)),
    define_command("SELECT", 2, false, (0, 0, 0)),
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
            "ERR unknown command '{name}': only reads and writes of whole strings are served; \
             COMMAND lists them"
        ),
    }
}
