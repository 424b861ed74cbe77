"""Sends scripts and random sequences of the documented commands to Valkey and to Coronet, and compares the replies.

Each difference that it allows quotes docs/using/REDIS.md. VALKEY_SERVER names the program.
"""

import argparse
import os
import random
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from nodes import PORT, Connection, Nodes, ask, wait_until
from script_examples import list_script_examples

MANUAL = " ".join((Path(__file__).parents[3] / "docs/using/REDIS.md").read_text().split())
MAX = 2**63 - 1
# Lifetimes are multiples of this many seconds, and rounded to it, so that no result depends on the speed.
TIME_UNIT = 100_000

# A word in lower case stands for one of these; with a question mark it is optional, with a plus repeated.
CHOICES = {
    "member": ["a", "b", "x", "-x]", "", "12"],
    "value": ["text", "", "0", "7", "-3", "+5", "05", "-0", "1.5", str(MAX), str(-MAX)],
    "amount": ["0", "1", "-4", "9", str(MAX), str(-MAX), str(-MAX - 1), str(MAX + 1), "1.5", ""],
    "seconds": ["100000", "300000", "0", "-1", "1.5", str(MAX)],
    "millis": ["200000000", "400000000", "0", "-1"],
    "date": ["40000000000", "50000000000", "1", "0"],
    "instant": ["40000000000000", "60000000000000", "1"],
    "expiry": ["EX seconds", "PX millis", "EXAT date", "PXAT instant"],
    "lifetime": ["expiry", "KEEPTTL"],
    "condition": ["NX", "XX", "IFEQ value"],
    "presence": ["NX", "XX"],
    "comparison": ["NX", "XX", "GT", "LT"],
    "pattern": ["*", "**", "?", "k[1-2]", "[a-]x]", "[^a]*", "*[", "\\a", "[x-a]", "", "[]", "*\\"],
    "field": ["member value"],
    "pair": ["key value"],
}
ON_KEYS = """
    GET key, MGET key+, STRLEN key, EXISTS key+, TOUCH key+, TYPE key, SET key value, SET key value lifetime,
    SET key value condition? GET? lifetime?, SETEX key seconds value, PSETEX key millis value, MSET pair+,
    SETNX key value, GETSET key value, GETDEL key, DELIFEQ key value, DEL key+, UNLINK key+, RENAME key key,
    INCR key, DECR key, INCRBY key amount, DECRBY key amount, SADD key member+, SREM key member+, SMEMBERS key,
    SCARD key, SISMEMBER key member, SMISMEMBER key member+, SINTER key+, SUNION key+, SDIFF key+, HSET key field+,
    HMSET key field+, HSETNX key field, HINCRBY key member amount, HDEL key member+, HGET key member,
    HMGET key member+, HGETALL key, HKEYS key, HVALS key, HLEN key, HSTRLEN key member, HEXISTS key member,
    GETEX key expiry?, GETEX key PERSIST, TTL key, PTTL key, EXPIRE key seconds presence?,
    PEXPIRE key millis presence?, EXPIREAT key date comparison? comparison?, PEXPIREAT key instant comparison?,
    EXPIRETIME key, PEXPIRETIME key, PERSIST key, MEMORY USAGE key, PING, ECHO value, GET, HSET key member,
    APPEND key value, GETRANGE key amount amount, SPOP key 9, SPOP key 0, SPOP key -1, SRANDMEMBER key 0
""".split(",")
OUTSIDE_TRANSACTIONS = """
    SSCAN key 0 MATCH pattern, HSCAN key 0 MATCH pattern NOVALUES?, SCAN 0 MATCH pattern COUNT 1000, KEYS pattern,
    SCAN 0 COUNT 1000 TYPE string, SCAN 0 COUNT 1000 TYPE hash, DBSIZE, EXEC, DISCARD, UNWATCH
""".split(",")
CREATIONS = ["SADD key member+", "HSET key field+", "SET key value", "INCRBY key amount"]
# Sequences that chance rarely finds.
EXAMPLES = [
    "SADD k1 x; WATCH k1; SADD k1 x; SREM k1 a; MULTI; SCARD k1; EXEC",
    "HSET k1 a 1; WATCH k1; HDEL k1 b; MULTI; HLEN k1; EXEC",
    "MULTI; SET k1 1; MGET k1 k1; SDIFF k1 k1; RENAME k1 k1; EXEC",
    f"INCRBY k1 {-MAX}; EXPIRE k1 100000; MULTI; INCRBY k1 {MAX}; INCRBY k1 {MAX}; EXEC; DECR k1",
    f"HINCRBY k1 a {-MAX}; MULTI; HINCRBY k1 a {MAX}; HINCRBY k1 a 2; EXEC; HINCRBY k1 a 1",
    "HINCRBY k1 a 5; EXPIRE k1 100000; SADD k2 a; RENAME k1 k2; HINCRBY k2 a 1; INCR k3; RENAME k3 k1; INCR k1",
    "SET k1 1; SELECT 1; GET k1; SET k2 2; FLUSHDB; SELECT 0",
]
KEYS = ["k1", "k2", "k3"]
FINAL_READS = [[name, key] for key in KEYS for name in ("TYPE", "TTL", "GET", "SMEMBERS", "HGETALL")]


def is_stated(sentence: str) -> bool:
    return sentence in MANUAL


def list_examples() -> list[list[list[str]]]:
    differing = {"may be written `+5` or `05`": "INCRBY k1 +5; INCRBY k1 05", "A nested MULTI": "MULTI; MULTI; EXEC"}
    lines = EXAMPLES + [line for sentence, line in differing.items() if not is_stated(sentence)]
    return [[command.split() for command in line.split(";")] for line in lines]


def expand(template: str, keys: list[str], chance: random.Random) -> Iterator[str]:
    for word in template.split(" "):
        name = word.rstrip("?+") if word[:-1].isalpha() else word
        for _ in range(chance.choice({"": [1], "?": [0, 1], "+": [1, 2, 3]}[word[len(name) :]])):
            choices = keys if name == "key" else CHOICES.get(name)
            yield from expand(chance.choice(choices), keys, chance) if choices else [name]


def generate_sequence(chance: random.Random) -> list[list[str]]:
    def draw(templates: list[str], count: int, keys: list[str] = KEYS) -> list[list[str]]:
        return [list(expand(it.strip(), keys, chance)) for it in chance.choices(templates, k=count)]

    # With few kinds of commands, fewer find the wrong type.
    creations = chance.choices(CREATIONS, k=2)
    templates = chance.sample(ON_KEYS, 12) + creations
    commands = draw(creations, 3)
    for _ in range(4):
        commands += draw(templates, 5) + draw(OUTSIDE_TRANSACTIONS, 1)
        keys = chance.sample(KEYS, chance.choice([1, 1, 2]))
        if chance.random() < 0.5 and (len(keys) == 1 or not is_stated("WATCH takes one key")):
            commands += [["WATCH", *keys], *draw(templates, 1, keys)]
        commands += [["MULTI"], *draw(templates, chance.randrange(5), keys), *draw(["EXEC"] * 9 + ["DISCARD"], 1)]
    return commands


def normalize(command: list[str], reply: Any) -> Any:
    """Removes what Redis leaves open, such as the order of members, and the stated differences."""
    match command[0], reply:
        case "HINCRBY", str() if is_stated("HINCRBY of text has the error text of INCR"):
            return reply.replace("hash value is not an integer", "value is not an integer or out of range")
        case "MEMORY", int() if is_stated("the bytes of the key and its content"):
            return "a size"
        case "TTL" | "PTTL" | "EXPIRETIME" | "PEXPIRETIME" as name, int() if reply > 0:
            seconds = reply / (1000 if name[0] == "P" else 1)
            # A fixed date is exact; what is left until then, and the date of a lifetime, depend on the clock.
            if name.endswith("TTL"):
                return round(seconds / TIME_UNIT) if seconds < 10 * TIME_UNIT else "until a date"
            return reply if seconds >= int(CHOICES["date"][0]) else "after a lifetime"
        case "SCAN" | "SSCAN" | "HSCAN" as name, [cursor, found]:
            return cursor, normalize(["HGETALL" if name == "HSCAN" and "NOVALUES" not in command else "KEYS"], found)
        case "HGETALL", list():
            return sorted(zip(reply[::2], reply[1::2], strict=True))
        case "KEYS" | "SPOP" | "SMEMBERS" | "SINTER" | "SUNION" | "SDIFF" | "HKEYS" | "HVALS", list():
            return sorted(reply)
    return reply


def run_sequence(connection: Connection, commands: list[list[str]]) -> Iterator[Any]:
    queued = []
    for command, reply in zip(commands, connection.send(commands), strict=True):
        if command == ["MULTI"]:
            queued = []
        elif reply == "+QUEUED":
            queued.append(command)
        if command == ["EXEC"] and isinstance(reply, list):
            yield [normalize(*pair) for pair in zip(queued, reply, strict=True)]
        else:
            yield normalize(command, reply)


def compare(name: str, sequence: list[list[str]], valkey: Connection, coronet: Connection) -> bool:
    commands = [["FLUSHDB"], *sequence, *FINAL_READS]
    replies = zip(run_sequence(valkey, commands), run_sequence(coronet, commands), strict=True)
    for count, (expected, actual) in enumerate(replies, 1):
        if expected != actual:
            sent = "; ".join(" ".join(word or '""' for word in command) for command in commands[:count])
            print(f"{name}: {sent}\n  Valkey:  {expected}\n  Coronet: {actual}")
            return False
    return True


@contextmanager
def start_valkey(directory: str) -> Iterator[Connection]:
    port = PORT + 9
    command = [os.environ["VALKEY_SERVER"], "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, cwd=directory, stdout=subprocess.DEVNULL) as process:
        try:
            wait_until("Valkey serves", lambda: ask(port, "PING") == "+PONG")
            with Connection(port) as connection:
                yield connection
        finally:
            process.kill()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--seeds", type=int, default=120)
    args = parser.parse_args()
    with (
        Nodes(args.nodes, resp_transactions="all") as nodes,
        start_valkey(nodes.directory.name) as valkey,
        Connection(nodes.ports[0]) as ours,
    ):
        results = [compare("example", example, valkey, ours) for example in list_examples()]
        for version in (2, 3):
            for connection in (valkey, ours):
                connection.run(f"HELLO {version}")
            results += [compare(f"RESP{version}", example, valkey, ours) for example in list_script_examples()]
        for seed in range(args.first_seed, args.first_seed + args.seeds):
            for connection in (valkey, ours):
                connection.run(f"HELLO {2 + seed % 2}")
            results.append(compare(f"seed {seed}", generate_sequence(random.Random(seed)), valkey, ours))
    print(f"{sum(results)} of {len(results)} sequences have the replies of Valkey")
    raise SystemExit(not all(results))


if __name__ == "__main__":
    main()
