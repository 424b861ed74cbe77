"""The operations of INTERFACES.md, in a form that each interface translates."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from commands import COMMANDS, Command
from data import LIFETIME_SECONDS, Slot

type Condition = Literal["absent", "present", "unchanged"]
type Lifetime = int | Literal["never"]


@dataclass(frozen=True)
class Get:
    key: str
    is_linearizable: bool = False
    # The values that the key must have.
    siblings: int = 1
    shows_metadata: bool = False


@dataclass(frozen=True)
class GetMany:
    keys: list[str]


@dataclass(frozen=True)
class Write:
    key: str
    # None deletes the key.
    value: str | None
    condition: Condition | None = None
    context: str = ""
    lifetime: int | None = None


@dataclass(frozen=True)
class Touch:
    key: str
    lifetime: Lifetime


@dataclass(frozen=True)
class Mutate:
    key: str
    # As in HTTP.
    action: Literal["increment", "add", "remove", "assign", "remove_fields"]
    operand: str
    path: tuple[str, ...] = ()


@dataclass(frozen=True)
class List:
    prefix: str
    # The keys that the listing must have.
    count: int


type Request = Get | GetMany | Write | Touch | Mutate | List


@dataclass(frozen=True)
class Operation:
    name: str
    # Its row in RESP. Valkey gets this command, and all interfaces get its keys.
    command: Command
    build: Callable[[Slot], Request]
    needs_context: bool = False


def define(name: str, command: str, build: Callable[[Slot], Request], needs_context: bool = False) -> Operation:
    return Operation(name, COMMANDS[command], build, needs_context)


OPERATIONS = [
    define("write", "SET", lambda it: Write(it.key, it.new_value)),
    define("write with a lifetime", "SET EX", lambda it: Write(it.key, it.new_value, lifetime=LIFETIME_SECONDS)),
    define("read", "GET", lambda it: Get(it.key)),
    define("read several keys", "MGET", lambda it: GetMany(it.keys)),
    define("see the expiry", "EXPIRETIME", lambda it: Get(it.key, shows_metadata=True)),
    define("change the expiry", "EXPIRE", lambda it: Touch(it.key, LIFETIME_SECONDS + it.use)),
    define("remove the expiry", "PERSIST", lambda it: Touch(it.key, "never")),
    define("delete", "DEL", lambda it: Write(it.key, None)),
    define("write if absent", "SET NX", lambda it: Write(it.key, it.new_value, "absent")),
    define("write if present", "SET XX", lambda it: Write(it.key, it.new_value, "present")),
    define("write if unchanged", "SET IFEQ", lambda it: Write(it.key, it.new_value, "unchanged", it.context), True),
    define("delete if unchanged", "DELIFEQ", lambda it: Write(it.key, None, "unchanged", it.context), True),
    define("read linearizably", "GET", lambda it: Get(it.key, is_linearizable=True)),
    define("count", "INCRBY", lambda it: Mutate(it.key, "increment", "2")),
    define("add to a set", "SADD", lambda it: Mutate(it.key, "add", it.new_member)),
    define("remove from a set", "SREM", lambda it: Mutate(it.key, "remove", it.old_member)),
    define("assign a field", "HSET", lambda it: Mutate(it.key, "assign", it.new_value, (it.old_member,))),
    define("remove a field", "HDEL", lambda it: Mutate(it.key, "remove_fields", it.old_member)),
    define("list by prefix", "KEYS", lambda it: List(it.key, it.size.keys_per_request)),
    define("read siblings", "CORONET.GET", lambda it: Get(it.key, siblings=2, shows_metadata=True)),
    define("replace what was read", "CORONET.PUT", lambda it: Write(it.key, it.new_value, context=it.context), True),
]
