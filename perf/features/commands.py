"""The Redis commands that have rows. `expand_word` defines the words that begin with `$`."""

import hashlib
import time
from dataclasses import dataclass
from enum import Enum, auto

from data import (
    ALL_MEMBERS,
    ALL_VALUES,
    BATCHES,
    LIFETIME_SECONDS,
    LISTINGS,
    MEMBERS,
    MORE_VALUES,
    UNSIZED,
    VALUES,
    Content,
    Size,
    Slot,
)

COUNT = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 86400) end "
BRANCHES = "".join(f"if n == -{number} then return redis.call('del', KEYS[1]) end " for number in range(1, 19))
SCRIPTS = {
    "limiter": f"{COUNT}return n",
    "long_limiter": f"{COUNT}{BRANCHES}return n",
    "reader": "return redis.call('get', KEYS[1])",
    "assigner": "redis.call('hset', KEYS[1], ARGV[1], ARGV[2]) return redis.call('hget', KEYS[1], ARGV[1])",
}


class Wear(Enum):
    """How many requests a key takes before a new one replaces it."""

    NONE = auto()
    # Each request adds or removes about one member, or 10 bytes. The size changes by at most a tenth.
    GRADUAL = auto()
    AT_ONCE = auto()


@dataclass(frozen=True)
class Command:
    name: str
    # Several commands, separated by semicolons, count as one request.
    template: str
    content: Content
    sizes: tuple[Size, ...]
    wear: Wear = Wear.NONE
    # The last reply is null, 0 or an empty array. Any other reply fails the row, and conversely.
    has_empty_reply: bool = False
    # What Valkey gets, if it lacks the command.
    valkey_template: str = ""


def expand_word(word: str, slot: Slot) -> list[str]:
    match word:
        case "$key" | "$other_key" | "$old_value" | "$new_value" | "$old_member" | "$new_member" | "$context":
            return [getattr(slot, word[1:])]
        case "$keys":
            return slot.keys
        case "$pairs":
            return [it for key in slot.keys for it in (key, slot.new_value)]
        case "$pattern":
            return [f"{slot.key}*"]
        case "$s" | "$ms" | "$at_s" | "$at_ms":
            # Each use sets another expiry, so that no store can skip the write.
            seconds = LIFETIME_SECONDS + slot.use + (int(time.time()) if "at" in word else 0)
            return [str(seconds * 1000 if word.endswith("ms") else seconds)]
        case _ if word.startswith("$sha_"):
            return [hashlib.sha1(SCRIPTS[word.removeprefix("$sha_")].encode()).hexdigest()]
        case _ if word.startswith("$"):
            return [SCRIPTS[word[1:]]]
    return [word]


def expand_template(template: str, slot: Slot) -> list[list[str]]:
    return [[it for word in part.split() for it in expand_word(word, slot)] for part in template.split(";")]


ABSENT, VALUE, EXPIRING, COUNTER = Content.ABSENT, Content.VALUE, Content.EXPIRING_VALUE, Content.COUNTER
SET, TWO_SETS, HASH = Content.SET, Content.TWO_SETS, Content.HASH

STRINGS = [
    Command("GET", "GET $key", VALUE, ALL_VALUES),
    Command("GET of an absent key", "GET $key", ABSENT, UNSIZED, has_empty_reply=True),
    Command("MGET", "MGET $keys", VALUE, BATCHES),
    Command("GETRANGE", "GETRANGE $key 10 59", VALUE, VALUES),
    Command("STRLEN", "STRLEN $key", VALUE, VALUES),
    Command("SET", "SET $key $new_value", VALUE, ALL_VALUES),
    Command("SET EX", "SET $key $new_value EX $s", VALUE, VALUES),
    Command("SET KEEPTTL", "SET $key $new_value KEEPTTL", EXPIRING, VALUES),
    Command("SETEX", "SETEX $key $s $new_value", VALUE, VALUES),
    Command("PSETEX", "PSETEX $key $ms $new_value", VALUE, VALUES),
    Command("MSET", "MSET $pairs", VALUE, BATCHES),
    Command("SET NX", "SET $key $new_value NX", ABSENT, VALUES, Wear.AT_ONCE),
    Command("SET NX that fails", "SET $key x NX", VALUE, VALUES, has_empty_reply=True),
    Command("SET XX", "SET $key $new_value XX", VALUE, VALUES),
    Command("SET IFEQ", "SET $key $new_value IFEQ $old_value", VALUE, VALUES, Wear.AT_ONCE),
    Command("SET GET", "SET $key $new_value GET", VALUE, VALUES),
    Command("SETNX", "SETNX $key $new_value", ABSENT, VALUES, Wear.AT_ONCE),
    Command("GETSET", "GETSET $key $new_value", VALUE, VALUES),
    Command("GETDEL", "GETDEL $key", VALUE, VALUES, Wear.AT_ONCE),
    Command("DELIFEQ", "DELIFEQ $key $old_value", VALUE, VALUES, Wear.AT_ONCE),
    Command("APPEND", "APPEND $key 0123456789", VALUE, MORE_VALUES, Wear.GRADUAL),
    Command("INCR", "INCR $key", COUNTER, UNSIZED),
    Command("DECR", "DECR $key", COUNTER, UNSIZED),
    Command("INCRBY", "INCRBY $key 2", COUNTER, UNSIZED),
    Command("DECRBY", "DECRBY $key 2", COUNTER, UNSIZED),
]
SETS = [
    Command("SADD", "SADD $key $new_member", SET, ALL_MEMBERS, Wear.GRADUAL),
    Command("SREM", "SREM $key $old_member", SET, MEMBERS, Wear.GRADUAL),
    Command("SPOP", "SPOP $key", SET, ALL_MEMBERS, Wear.GRADUAL),
    Command("SMEMBERS", "SMEMBERS $key", SET, MEMBERS),
    Command("SCARD", "SCARD $key", SET, MEMBERS),
    Command("SISMEMBER", "SISMEMBER $key $old_member", SET, ALL_MEMBERS),
    Command("SMISMEMBER", "SMISMEMBER $key $old_member $new_member", SET, MEMBERS),
    # Coronet returns all members at once, so Valkey must, too.
    Command("SSCAN", "SSCAN $key 0 COUNT 100000", SET, MEMBERS),
    Command("SRANDMEMBER", "SRANDMEMBER $key", SET, MEMBERS),
    *(Command(name, f"{name} $key $other_key", TWO_SETS, MEMBERS) for name in ("SINTER", "SUNION", "SDIFF")),
]
HASHES = [
    Command("HSET", "HSET $key $old_member $new_value", HASH, ALL_MEMBERS, has_empty_reply=True),
    Command("HMSET", "HMSET $key $old_member $new_value last $new_value", HASH, MEMBERS),
    Command("HSETNX", "HSETNX $key $new_member $new_value", HASH, MEMBERS, Wear.GRADUAL),
    Command("HINCRBY", "HINCRBY $key count 2", HASH, MEMBERS),
    Command("HDEL", "HDEL $key $old_member", HASH, MEMBERS, Wear.GRADUAL),
    Command("HGET", "HGET $key $old_member", HASH, ALL_MEMBERS),
    Command("HMGET", "HMGET $key $old_member $new_member", HASH, MEMBERS),
    Command("HSCAN", "HSCAN $key 0 COUNT 100000", HASH, MEMBERS),
    *(Command(name, f"{name} $key", HASH, ALL_MEMBERS) for name in ("HGETALL", "HLEN")),
    *(Command(name, f"{name} $key", HASH, MEMBERS) for name in ("HKEYS", "HVALS")),
    *(Command(name, f"{name} $key $old_member", HASH, MEMBERS) for name in ("HSTRLEN", "HEXISTS")),
]
KEYS = [
    Command("EXISTS", "EXISTS $keys", VALUE, MORE_VALUES + BATCHES),
    Command("EXISTS of a hash", "EXISTS $key", HASH, ALL_MEMBERS),
    Command("TOUCH", "TOUCH $key", VALUE, VALUES),
    Command("TYPE", "TYPE $key", VALUE, VALUES),
    Command("TYPE of a hash", "TYPE $key", HASH, MEMBERS),
    Command("MEMORY USAGE", "MEMORY USAGE $key", VALUE, VALUES),
    Command("DEL", "DEL $keys", VALUE, VALUES + BATCHES, Wear.AT_ONCE),
    Command("DEL of an absent key", "DEL $key", ABSENT, UNSIZED, Wear.AT_ONCE, has_empty_reply=True),
    Command("DEL of a hash", "DEL $key", HASH, MEMBERS, Wear.AT_ONCE),
    Command("UNLINK", "UNLINK $key", VALUE, VALUES, Wear.AT_ONCE),
    Command("RENAME", "RENAME $key $other_key", VALUE, VALUES, Wear.AT_ONCE),
    Command("KEYS", "KEYS $pattern", VALUE, LISTINGS),
]
EXPIRY = [
    Command("GETEX", "GETEX $key EX $s", EXPIRING, VALUES),
    Command("EXPIRE", "EXPIRE $key $s", EXPIRING, MORE_VALUES),
    Command("EXPIRE of a hash", "EXPIRE $key $s", HASH, ALL_MEMBERS),
    Command("PEXPIRE", "PEXPIRE $key $ms", EXPIRING, VALUES),
    Command("EXPIREAT", "EXPIREAT $key $at_s", EXPIRING, VALUES),
    Command("PEXPIREAT", "PEXPIREAT $key $at_ms", EXPIRING, VALUES),
    Command("PERSIST", "PERSIST $key", EXPIRING, VALUES, Wear.AT_ONCE),
    Command("TTL of a hash", "TTL $key", HASH, MEMBERS),
    *(Command(name, f"{name} $key", EXPIRING, VALUES) for name in ("TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME")),
]
PROGRAMS = [
    Command("MULTI with INCR and EXPIRE", "MULTI; INCR $key; EXPIRE $key $s; EXEC", COUNTER, UNSIZED),
    Command("MULTI on two keys", "MULTI; SET $key $new_value; SET $other_key $new_value; EXEC", VALUE, VALUES),
    Command("MULTI with HSET, EXPIRE", "MULTI; HSET $key $old_member $new_value; EXPIRE $key $s; EXEC", HASH, MEMBERS),
    Command("WATCH and SET", "WATCH $key; MULTI; SET $key $new_value; EXEC", VALUE, VALUES),
    Command("EVAL of 100 B", "EVAL $limiter 1 $key", COUNTER, UNSIZED),
    Command("EVAL of 1 kB", "EVAL $long_limiter 1 $key", COUNTER, UNSIZED),
    Command("EVALSHA of 100 B", "EVALSHA $sha_limiter 1 $key", COUNTER, UNSIZED),
    Command("EVALSHA of 1 kB", "EVALSHA $sha_long_limiter 1 $key", COUNTER, UNSIZED),
    Command("EVAL with HSET and HGET", "EVAL $assigner 1 $key $old_member $new_value", HASH, MEMBERS),
    Command("EVAL_RO", "EVAL_RO $reader 1 $key", VALUE, VALUES),
    Command("EVALSHA_RO", "EVALSHA_RO $sha_reader 1 $key", VALUE, VALUES),
]
EXTENSIONS = [
    Command("CORONET.GET", "CORONET.GET $key", Content.SIBLINGS, VALUES, valkey_template="GET $key"),
    Command(
        "CORONET.PUT",
        "CORONET.PUT $key $new_value CONTEXT $context",
        VALUE,
        VALUES,
        Wear.AT_ONCE,
        valkey_template="SET $key $new_value",
    ),
    Command("CORONET.EXPLAIN GET", "CORONET.EXPLAIN GET $key", VALUE, VALUES, valkey_template="GET $key"),
]
COMMANDS = {it.name: it for it in STRINGS + SETS + HASHES + KEYS + EXPIRY + PROGRAMS + EXTENSIONS}
