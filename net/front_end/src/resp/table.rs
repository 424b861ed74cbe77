//! The supported commands, and the reasons for refusing others.

/// A command's metadata, as COMMAND reports it.
#[derive(Debug, Clone, Copy)]
pub(super) struct CommandSpec {
    pub(super) name: &'static str,
    /// Number of arguments, the name included; `-n` means at least `n`.
    pub(super) arity: i64,
    pub(super) is_write: bool,
    pub(super) keys: KeyPositions,
}

/// The arguments that are keys; the command's name has position 0.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyPositions {
    pub(super) first: i64,
    /// -1 means the last argument.
    pub(super) last: i64,
    pub(super) step: i64,
}

const NO_KEYS: KeyPositions = KeyPositions { first: 0, last: 0, step: 0 };
const ONE_KEY: KeyPositions = KeyPositions { first: 1, last: 1, step: 1 };
const ALL_KEYS: KeyPositions = KeyPositions { first: 1, last: -1, step: 1 };
const TWO_KEYS: KeyPositions = KeyPositions { first: 1, last: 2, step: 1 };
const SUBCOMMAND_KEY: KeyPositions = KeyPositions { first: 2, last: 2, step: 1 };
/// Clients find the key of a script by themselves, because it may have none.
const SCRIPT_KEY: KeyPositions = NO_KEYS;
const KEY_VALUE_PAIRS: KeyPositions = KeyPositions { first: 1, last: -1, step: 2 };

const fn define_command(
    name: &'static str,
    arity: i64,
    is_write: bool,
    keys: KeyPositions,
) -> CommandSpec {
    CommandSpec { name, arity, is_write, keys }
}

/// The supported commands, most frequent first because the lookup is linear.
pub(super) const COMMANDS: &[CommandSpec] = &[
    define_command("GET", 2, false, ONE_KEY),
    define_command("SET", -3, true, ONE_KEY),
    define_command("MGET", -2, false, ALL_KEYS),
    define_command("MSET", -3, true, KEY_VALUE_PAIRS),
    define_command("DEL", -2, true, ALL_KEYS),
    define_command("PING", -1, false, NO_KEYS),
    define_command("EXISTS", -2, false, ALL_KEYS),
    define_command("EXPIRE", -3, true, ONE_KEY),
    define_command("SETEX", 4, true, ONE_KEY),
    define_command("GETEX", -2, true, ONE_KEY),
    define_command("TTL", 2, false, ONE_KEY),
    define_command("PTTL", 2, false, ONE_KEY),
    define_command("PEXPIRE", -3, true, ONE_KEY),
    define_command("EXPIREAT", -3, true, ONE_KEY),
    define_command("PEXPIREAT", -3, true, ONE_KEY),
    define_command("PERSIST", 2, true, ONE_KEY),
    define_command("PSETEX", 4, true, ONE_KEY),
    define_command("STRLEN", 2, false, ONE_KEY),
    define_command("TYPE", 2, false, ONE_KEY),
    define_command("UNLINK", -2, true, ALL_KEYS),
    define_command("INCR", 2, true, ONE_KEY),
    define_command("DECR", 2, true, ONE_KEY),
    define_command("INCRBY", 3, true, ONE_KEY),
    define_command("DECRBY", 3, true, ONE_KEY),
    define_command("SADD", -3, true, ONE_KEY),
    define_command("SREM", -3, true, ONE_KEY),
    define_command("SMEMBERS", 2, false, ONE_KEY),
    define_command("SCARD", 2, false, ONE_KEY),
    define_command("SISMEMBER", 3, false, ONE_KEY),
    define_command("HSET", -4, true, ONE_KEY),
    define_command("HINCRBY", 4, true, ONE_KEY),
    define_command("HDEL", -3, true, ONE_KEY),
    define_command("HGET", 3, false, ONE_KEY),
    define_command("HGETALL", 2, false, ONE_KEY),
    define_command("HLEN", 2, false, ONE_KEY),
    define_command("HEXISTS", 3, false, ONE_KEY),
    define_command("HMGET", -3, false, ONE_KEY),
    define_command("HMSET", -4, true, ONE_KEY),
    define_command("HKEYS", 2, false, ONE_KEY),
    define_command("HVALS", 2, false, ONE_KEY),
    define_command("HSTRLEN", 3, false, ONE_KEY),
    define_command("HSCAN", -3, false, ONE_KEY),
    define_command("HSETNX", 4, true, ONE_KEY),
    define_command("SSCAN", -3, false, ONE_KEY),
    define_command("SMISMEMBER", -3, false, ONE_KEY),
    define_command("SETNX", 3, true, ONE_KEY),
    define_command("GETSET", 3, true, ONE_KEY),
    define_command("GETDEL", 2, true, ONE_KEY),
    define_command("DELIFEQ", 3, true, ONE_KEY),
    define_command("EXPIRETIME", 2, false, ONE_KEY),
    define_command("PEXPIRETIME", 2, false, ONE_KEY),
    define_command("TOUCH", -2, false, ALL_KEYS),
    define_command("MULTI", 1, false, NO_KEYS),
    define_command("EXEC", 1, true, NO_KEYS),
    define_command("DISCARD", 1, false, NO_KEYS),
    define_command("EVALSHA", -3, true, SCRIPT_KEY),
    define_command("EVAL", -3, true, SCRIPT_KEY),
    define_command("EVALSHA_RO", -3, false, SCRIPT_KEY),
    define_command("EVAL_RO", -3, false, SCRIPT_KEY),
    define_command("SCRIPT", -2, false, NO_KEYS),
    define_command("WATCH", -2, false, ALL_KEYS),
    define_command("UNWATCH", 1, false, NO_KEYS),
    define_command("RENAME", 3, true, TWO_KEYS),
    define_command("SINTER", -2, false, ALL_KEYS),
    define_command("SUNION", -2, false, ALL_KEYS),
    define_command("SDIFF", -2, false, ALL_KEYS),
    define_command("MEMORY", -2, false, SUBCOMMAND_KEY),
    define_command("APPEND", 3, true, ONE_KEY),
    define_command("GETRANGE", 4, false, ONE_KEY),
    define_command("SPOP", -2, true, ONE_KEY),
    define_command("SRANDMEMBER", -2, false, ONE_KEY),
    define_command("KEYS", 2, false, NO_KEYS),
    define_command("FLUSHDB", -1, true, NO_KEYS),
    define_command("FLUSHALL", -1, true, NO_KEYS),
    define_command("SCAN", -2, false, NO_KEYS),
    define_command("DBSIZE", 1, false, NO_KEYS),
    define_command("CORONET.GET", -2, false, ONE_KEY),
    define_command("CORONET.PUT", -3, true, ONE_KEY),
    define_command("CORONET.EXPLAIN", -2, true, NO_KEYS),
    define_command("AUTH", -2, false, NO_KEYS),
    define_command("CLIENT", -2, false, NO_KEYS),
    define_command("CLUSTER", -2, false, NO_KEYS),
    define_command("COMMAND", -1, false, NO_KEYS),
    define_command("CONFIG", -2, false, NO_KEYS),
    define_command("ECHO", 2, false, NO_KEYS),
    define_command("FUNCTION", -2, false, NO_KEYS),
    define_command("HELLO", -1, false, NO_KEYS),
    define_command("INFO", -1, false, NO_KEYS),
    define_command("QUIT", -1, false, NO_KEYS),
    define_command("READONLY", 1, false, NO_KEYS),
    define_command("READWRITE", 1, false, NO_KEYS),
    define_command("RESET", 1, false, NO_KEYS),
    define_command("SELECT", 2, false, NO_KEYS),
    define_command("TIME", 1, false, NO_KEYS),
];

/// Names, separated by spaces, and the reason.
const REFUSED_COMMANDS: &[(&str, &str)] = &[
    (
        "INCRBYFLOAT HINCRBYFLOAT SETRANGE SETBIT",
        "read the key, then use SET with IFEQ, or CORONET.PUT with the context",
    ),
    (
        "MSETNX RENAMENX COPY MOVE SMOVE SWAPDB",
        "no write is atomic over several keys; write them one by one",
    ),
    ("FUNCTION FCALL FCALL_RO", "nodes store no functions; use EVAL"),
    (
        "SUBSCRIBE PSUBSCRIBE SSUBSCRIBE UNSUBSCRIBE PUNSUBSCRIBE SUNSUBSCRIBE PUBLISH SPUBLISH \
         PUBSUB MONITOR",
        "there are no channels; use a message broker",
    ),
    (
        "LPUSH LPUSHX RPUSH RPUSHX LPOP RPOP LMPOP BLPOP BRPOP BLMPOP LMOVE BLMOVE RPOPLPUSH \
         BRPOPLPUSH LRANGE LLEN LINDEX LINSERT LPOS LREM LSET LTRIM XADD XREAD XREADGROUP XRANGE \
         XGROUP XLEN",
        "there are no lists or streams, because replicas agree on no order; use a message broker",
    ),
    (
        "ZADD ZINCRBY ZREM ZCARD ZCOUNT ZSCORE ZMSCORE ZRANK ZREVRANK ZRANGE ZREVRANGE ZSCAN \
         ZRANGEBYSCORE ZREVRANGEBYSCORE ZRANGEBYLEX ZREMRANGEBYSCORE ZREMRANGEBYRANK ZPOPMIN \
         ZPOPMAX BZPOPMIN BZPOPMAX ZUNIONSTORE ZINTERSTORE",
        "there are no sorted sets; use a hash of scores, and sort in the client",
    ),
    ("RANDOMKEY", "it would take too long in a large database; use SCAN"),
];

/// The other commands of Valkey. Their error says "unknown command", after which libraries do without one.
const UNKNOWN_COMMANDS: &str = "ACL BGREWRITEAOF BGSAVE BITCOUNT BITFIELD BITFIELD_RO BITOP BITPOS BZMPOP \
    COMMANDLOG DEBUG DUMP FAILOVER GEOADD GEODIST GEOHASH GEOPOS GEORADIUS GEORADIUSBYMEMBER GEOSEARCH \
    GEOSEARCHSTORE GETBIT HEXPIRE HEXPIREAT HEXPIRETIME HGETDEL HGETEX HPERSIST HPEXPIRE HPEXPIREAT \
    HPEXPIRETIME HPTTL HRANDFIELD HSETEX HTTL LASTSAVE LATENCY LCS MIGRATE MODULE MSETEX OBJECT PFADD \
    PFCOUNT PFMERGE PSYNC REPLCONF REPLICAOF RESTORE ROLE SAVE SDIFFSTORE SHUTDOWN SINTERCARD SINTERSTORE \
    SLAVEOF SLOWLOG SORT SORT_RO SUBSTR SUNIONSTORE SYNC WAIT WAITAOF XACK XAUTOCLAIM XCLAIM XDEL XINFO \
    XPENDING XREVRANGE XSETID XTRIM ZDIFF ZDIFFSTORE ZINTER ZINTERCARD ZLEXCOUNT ZMPOP ZRANDMEMBER \
    ZRANGESTORE ZREMRANGEBYLEX ZREVRANGEBYLEX ZUNION";

/// Counts the refusals of all commands that no table names.
pub(super) const OTHER_COMMAND: &str = "other";

/// One of a bounded number of names.
pub(super) fn find_label(name: &str) -> &'static str {
    let lists = REFUSED_COMMANDS.iter().map(|(names, _)| *names).chain([UNKNOWN_COMMANDS]);
    let refused = lists.flat_map(|names| names.split(' '));
    let mut all = COMMANDS.iter().map(|spec| spec.name).chain(refused);
    all.find(|known| *known == name).unwrap_or(OTHER_COMMAND)
}

/// The error reply to an unsupported or unknown command.
pub(super) fn describe_refusal(name: &str) -> String {
    match REFUSED_COMMANDS.iter().find(|(names, _)| names.split(' ').any(|it| it == name)) {
        Some((_, reason)) => format!("UNSUPPORTED ERR {name} is not supported: {reason}"),
        // Clients of the binary protocol recognize a Redis port by `-ERR`.
        None if name.contains(|letter: char| !letter.is_ascii_graphic()) => {
            format!("ERR unknown command '{name}': use a Redis client")
        }
        None => {
            format!("UNSUPPORTED ERR unknown command '{name}': COMMAND lists the supported ones")
        }
    }
}
