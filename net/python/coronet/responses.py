"""Results of requests. Node ids are 32 hexadecimal digits, as in logs and `coronet status`."""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import IntFlag
from typing import Any, TypeAlias

from ._native import GetResponse as GetResponse

TypedValue: TypeAlias = int | set[bytes] | bytes | dict[bytes, "TypedValue"]
"""A counter, set, register or map."""


class ReplyFlags(IntFlag):
    """See "Reply flags" in PROTOCOL.md."""

    FORWARDED = 1 << 0
    SLOPPY = 1 << 2
    REPAIRED = 1 << 3
    HEDGED = 1 << 4


# Calling the class for each reply would take longer than all else.
_ALL_FLAGS = tuple(map(ReplyFlags, range(32)))


@dataclass(slots=True)
class ReplyInfo:
    """How a request was served: for diagnosis, and to check what a quorum achieved."""

    node: str
    """The coordinator."""
    flags: ReplyFlags
    acks: int
    """Replicas that had responded when the node replied."""
    racks: int
    server_time: float
    """Seconds between arrival and reply inside the node."""
    epoch: int
    explanation: dict[str, Any] | None


@dataclass(slots=True)
class Sibling:
    """One of the concurrent values of a key."""

    value: bytes
    hlc: int
    """Hybrid timestamp of the write: `hlc >> 12` is microseconds since 1970."""
    expires_at: float | None
    """Seconds since 1970."""


Merge = Callable[[list[Sibling]], bytes | str | None]
"""The function of an `update`."""


@dataclass(slots=True)
class TypedSibling(Sibling):
    typed: TypedValue
    """What `value` encodes."""


@dataclass(slots=True)
class MutateResponse:
    result: int
    """See `Mutation`. Describes one replica, so two increments can return the same count."""
    hlc: int
    info: ReplyInfo


@dataclass(slots=True)
class PutResponse:
    """Result of a write or deletion."""

    hlc: int
    context: bytes
    """Covers this write and its own context, but no sibling that the client has not read."""
    info: ReplyInfo


@dataclass(slots=True)
class ListedKey:
    key: bytes
    siblings: int
    size: int
    """Bytes of all its values."""
    hlc: int
    """Of the latest sibling."""


@dataclass(slots=True)
class Page:
    """Part of a listing. A page without keys need not be the last."""

    keys: list[ListedKey]
    next_position: bytes | None
    """`None` after the last page. Stays valid across restarts of client and nodes."""


@dataclass(slots=True)
class KeyspaceInfo:
    id: int
    version: int
    name: str
    settings: dict[str, str]


@dataclass(slots=True)
class Route:
    """Where a node serves a key."""

    partition: int
    core: int
    epoch: int
    node: str


@dataclass(frozen=True, slots=True)
class Member:
    id: str
    is_alive: bool
    """Whether the node that described the cluster can reach this one."""
    cores: int
    address: str
    rack: str


@dataclass(frozen=True, slots=True)
class Topology:
    epoch: int
    replicas: int
    members: tuple[Member, ...]
    preference_lists: tuple[tuple[str, ...], ...] = field(repr=False)
    """The replicas of each subpartition, best first. Empty until the cluster has bootstrapped."""
    splits: int = 0
    """Each partition has `2 ** splits` subpartitions."""


@dataclass(slots=True)
class Change:
    """The state of a key on one of its replicas after a change."""

    key: bytes
    siblings: list[Sibling]
    """Empty after a deletion."""
    context: bytes
    """As in `GetResponse`."""
    hlc: int
    """Hybrid timestamp of the newest write."""


@dataclass(slots=True)
class ChangeBatch:
    changes: list[Change]
    position: bytes
    """After these changes. Opaque; store it once they are processed."""
    is_caught_up: bool
    """The nodes that have responded have no further changes."""
    missing_nodes: int
    """Nodes that have not responded. Changes that only they have follow when they are back."""
