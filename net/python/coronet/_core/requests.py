"""Builds the bodies of requests and checks their sizes."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from enum import IntEnum
from math import ceil
from struct import pack

from ..errors import CoronetError, ErrorCode, InvalidSizeError
from ..options import Condition, FeedStart
from .frame import VERSION, Op, Request
from .settings import ClientSettings
from .xxh3 import compute_xxh3

_MAX_CONTEXT_BYTES = 5142
_MAX_HELLO_FIELD_BYTES = 255
_MAX_PAGE_KEYS = 10_000
_MAX_POSITION_BYTES = 256 << 10
_FEATURE_CURRENT_REPLIES = 1
_FEATURE_DISMISSAL = 2
_FEATURE_ASCENDING_IDS = 4
_FEED_ORIGINS = {"now": 0, "oldest": 1}
_FORMAT_GET_REPLY = 1
_MAX_WATCH_WAIT_MS = 1000
_UNITS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}
_CONDITIONS = {"absent": 1, "present": 2}
_CONDITION_UNCHANGED = 3
_CONDITIONAL_ACTIONS = {Op.PUT: 1, Op.DELETE: 2}


@dataclass(frozen=True, slots=True)
class Limits:
    """Of one node, in bytes. The limits of frames include the length field."""

    max_frame: int
    max_reply: int
    max_key: int
    max_value: int

    def encode_key(self, key: bytes | str) -> bytes:
        return encode_field("key", key, 1, self.max_key)

    def encode_value(self, value: bytes | str) -> bytes:
        return encode_field("value", value, 0, self.max_value)


class Keyspace:
    def __init__(self, name: str) -> None:
        self.name = name
        self.id = 0 if name == "default" else compute_xxh3(name.encode()) & 0xFFFFFFFF

    def add_name(self, error: CoronetError) -> None:
        """Nodes know an unknown keyspace only by its id."""
        if error.code == ErrorCode.UNKNOWN_KEYSPACE:
            advice = "create it, or retry if it is new"
            error.args = (f"no contacted node serves keyspace {self.name!r}: {advice}",)


class KeyspaceAction(IntEnum):
    CREATE = 1
    LIST = 2
    ALTER = 3
    DROP = 4


def encode_field(what: str, data: bytes | str, least: int, most: int) -> bytes:
    """Encodes text as UTF-8."""
    if isinstance(data, str):
        data = data.encode()
    elif not isinstance(data, bytes):
        raise TypeError(f"{what} has the type {type(data).__name__}: use bytes or str")
    if not least <= len(data) <= most:
        raise InvalidSizeError(f"{what} has {len(data)} bytes, allowed are {least} to {most}")
    return data


def collect_keys(keys: Iterable[bytes | str]) -> list[bytes | str]:
    if isinstance(keys, bytes | str):
        raise TypeError("keys is a single key: pass a list")
    return list(keys)


def split_position(position: bytes) -> tuple[int, bytes]:
    """Returns the partition and the cursor of a position in a listing."""
    if 0 < len(position) <= 2:
        raise ValueError(f"position {position!r} has no cursor: use the next_position of a page")
    return int.from_bytes(position[:2], "little"), position[2:]


def build_hello(core: int, settings: ClientSettings, *, has_optional_features: bool = True) -> Request:
    features = _FEATURE_CURRENT_REPLIES | (_FEATURE_DISMISSAL | _FEATURE_ASCENDING_IDS if has_optional_features else 0)
    body = pack("<BBHQ", VERSION, VERSION, core, features)
    body += _encode_short_field("name", settings.name, _MAX_HELLO_FIELD_BYTES)
    if settings.user is not None:
        body += _encode_short_field("user", settings.user, _MAX_HELLO_FIELD_BYTES)
        body += _encode_short_field("password", settings.password, _MAX_HELLO_FIELD_BYTES)
    return Request(Op.HELLO, body)


def build_lookup(op: Op, key: bytes) -> Request:
    """For GET and ROUTE."""
    return Request(op, pack("<I", len(key)) + key)


def build_write(op: Op, key: bytes, context: bytes, value: bytes = b"") -> Request:
    """For PUT, DELETE and MUTATE."""
    context = encode_field("context", context, 0, _MAX_CONTEXT_BYTES)
    return Request(op, pack("<IH", len(key), len(context)) + key + context + value)


def build_linearizable_get(key: bytes) -> Request:
    return build_lookup(Op.GET, key)._replace(is_linearizable=True)


def build_conditional(op: Op, key: bytes, condition: Condition, value: bytes = b"") -> Request:
    """For PUT and DELETE; both travel as a PUT."""
    if isinstance(condition, bytes):
        number = _CONDITION_UNCHANGED
        context = encode_field("context", condition, 1, _MAX_CONTEXT_BYTES)
    elif isinstance(condition, str) and condition in _CONDITIONS:
        number = _CONDITIONS[condition]
        context = b""
    else:
        raise ValueError(f"condition is {condition!r}: use 'absent', 'present' or a context")
    write = pack("<BBBI", number, _CONDITIONAL_ACTIONS[op], 0, 0) + value
    return build_write(Op.PUT, key, context, write)._replace(is_linearizable=True)


def build_multi_get(keys: Sequence[bytes]) -> Request:
    encoded = b"".join(pack("<I", len(key)) + key for key in keys)
    return Request(Op.MULTI_GET, pack("<H", len(keys)) + encoded)


def build_list(prefix: bytes, cursor: bytes, page_limit: int, credit: int = 1) -> Request:
    if not 1 <= page_limit <= _MAX_PAGE_KEYS:
        raise ValueError(f"page_size {page_limit} is out of range: use 1 to {_MAX_PAGE_KEYS}")
    fields = pack("<IHHII", page_limit, credit, 0, len(prefix), len(cursor))
    return Request(Op.LIST, fields + prefix + cursor)


def build_watch(prefix: bytes, start: FeedStart) -> Request:
    origin = 0
    position = b""
    if not isinstance(start, str):
        # The node would take an empty position for a new start, and skip changes.
        position = encode_field("position", start, 1, _MAX_POSITION_BYTES)
    elif start in _FEED_ORIGINS:
        origin = _FEED_ORIGINS[start]
    else:
        raise ValueError(f"position is {start!r}: use 'now', 'oldest' or that of a batch")
    fields = pack("<BBHI", origin, _FORMAT_GET_REPLY, _MAX_WATCH_WAIT_MS, len(prefix))
    return Request(Op.WATCH, fields + prefix + pack("<I", len(position)) + position)


def build_keyspace(action: KeyspaceAction, name: str, settings: Mapping[str, object]) -> Request:
    body = pack("<B", action) + _encode_short_field("name", name) + pack("<H", len(settings))
    for setting, value in settings.items():
        if isinstance(value, timedelta):
            value = _format_duration(value)
        body += _encode_short_field("setting", setting) + _encode_short_field(setting, str(value))
    return Request(Op.KEYSPACE, body)


def _format_duration(duration: timedelta) -> str:
    millis = ceil(duration / timedelta(milliseconds=1))
    return next(f"{millis // size}{unit}" for unit, size in _UNITS.items() if not millis % size)


def _encode_short_field(what: str, data: bytes | str, most: int = 0xFFFF) -> bytes:
    encoded = encode_field(what, data, 0, most)
    return pack("<H", len(encoded)) + encoded
