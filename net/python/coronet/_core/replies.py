"""Decodes the replies to requests of applications."""

import json
from contextlib import suppress
from typing import Any

from ..errors import ProtocolError, ServerError, create_server_error
from ..responses import (
    Change,
    ChangeBatch,
    GetResponse,
    KeyspaceInfo,
    ListedKey,
    MutateResponse,
    Page,
    PutResponse,
    ReplyFlags,
    ReplyInfo,
    Route,
    Sibling,
    TypedSibling,
)
from .frame import STATUS_NOT_FOUND, Reply
from .reader import FieldReader
from .typed_value import read_typed_value

APPLIED = b"\x01"
_NOT_APPLIED = b"\x00"
_WATCH_CAUGHT_UP = 1
_SIBLING_TOMBSTONE = 1 << 0
_SIBLING_EXPIRES = 1 << 1
_SIBLING_TYPED = 1 << 2


def check_status(reply: Reply, *, is_write: bool = False) -> None:
    """Raises the error that the reply reports."""
    if reply.header.status <= STATUS_NOT_FOUND:
        return
    reader = FieldReader(reply.bodies[-1])
    retry_after_ms = 0
    text = ""
    # The status alone decides about a retry, so it counts even without a valid body.
    with suppress(ProtocolError):
        retry_after_ms = reader.read_int(4)
        text = reader.read_text()
    error = create_server_error(reply.header.status, text, is_write=is_write)
    error.retry_after = retry_after_ms / 1000
    error.explanation = _decode_explanation(reply)
    raise error


def decode_written(reply: Reply) -> PutResponse:
    reader = FieldReader(reply.bodies[-1])
    try:
        return PutResponse(reader.read_int(8), reader.read_bytes(2), _decode_info(reply))
    except ProtocolError as error:
        error.possibly_applied = True
        raise


def decode_conditional(reply: Reply) -> PutResponse | GetResponse:
    """Returns the applied write, or the state of the key if the condition failed."""
    reader = FieldReader(reply.bodies[-1])
    try:
        outcome = reader.read_exactly(1)
        if outcome == APPLIED:
            return PutResponse(reader.read_int(8), reader.read_bytes(2), _decode_info(reply))
        if outcome == _NOT_APPLIED:
            return _read_siblings(reader, _decode_info(reply))
        raise ProtocolError(f"conditional write has the unknown outcome {outcome[0]}")
    except ProtocolError as error:
        error.possibly_applied = True
        raise


def decode_mutated(written: PutResponse) -> MutateResponse:
    """The reply to a MUTATE is that of a PUT, with the result in place of the context."""
    if len(written.context) != 8:
        error = ProtocolError(f"MUTATE result has {len(written.context)} bytes, expected are 8")
        error.possibly_applied = True
        raise error
    result = int.from_bytes(written.context, "little", signed=True)
    return MutateResponse(result, written.hlc, written.info)


def decode_siblings(reply: Reply) -> GetResponse:
    return _read_siblings(FieldReader(reply.bodies[-1]), _decode_info(reply))


def decode_results(reply: Reply, key_count: int) -> list[GetResponse | ServerError]:
    """Returns the results of a MULTI_GET in the order of its keys."""
    info = _decode_info(reply)
    results: dict[int, GetResponse | ServerError] = {}
    for reader in map(FieldReader, reply.bodies):
        for _ in range(reader.read_int(2)):
            index = reader.read_int(2)
            status = reader.read_int(2)
            if status > STATUS_NOT_FOUND:
                results[index] = create_server_error(status)
            else:
                results[index] = _read_siblings(reader, info)
    if results.keys() != set(range(key_count)):
        raise ProtocolError("MULTI_GET reply has other keys than its request")
    return [results[index] for index in range(key_count)]


def decode_page(reply: Reply) -> Page:
    """A position is the partition (u16) and the cursor, as in the Rust client."""
    reader = FieldReader(reply.bodies[-1])
    keys = [
        ListedKey(
            hlc=reader.read_int(8),
            size=reader.read_int(8),
            siblings=reader.read_int(2),
            key=reader.read_bytes(4),
        )
        for _ in range(reader.read_int(4))
    ]
    cursor = reader.read_bytes(4)
    return Page(keys, reply.header.partition.to_bytes(2, "little") + cursor if cursor else None)


def decode_changes(reply: Reply) -> ChangeBatch:
    reader = FieldReader(reply.bodies[-1])
    info = _decode_info(reply)
    batch = ChangeBatch(
        is_caught_up=bool(reader.read_int(1) & _WATCH_CAUGHT_UP),
        missing_nodes=reader.read_int(2),
        position=reader.read_bytes(4),
        changes=[],
    )
    while reader.has_more():
        key = reader.read_bytes(4)
        state = FieldReader(reader.read_bytes(4))
        hlc = state.read_int(8)
        found = _read_siblings(state, info)
        batch.changes.append(Change(key, found.siblings, found.context, hlc))
    return batch


def decode_stats(reply: Reply) -> dict[str, int]:
    reader = FieldReader(reply.bodies[-1])
    return {reader.read_text(): reader.read_int(8) for _ in range(reader.read_int(4))}


def decode_route(reply: Reply) -> Route:
    reader = FieldReader(reply.bodies[-1])
    return Route(reader.read_int(2), reader.read_int(2), reader.read_int(8), reader.read_node_id())


def decode_keyspaces(reply: Reply) -> list[KeyspaceInfo]:
    reader = FieldReader(reply.bodies[-1])
    keyspaces = [
        KeyspaceInfo(
            id=reader.read_int(4),
            version=reader.read_int(8),
            name=reader.read_text(),
            settings={reader.read_text(): reader.read_text() for _ in range(reader.read_int(2))},
        )
        for _ in range(reader.read_int(2))
    ]
    if not keyspaces:
        raise ProtocolError("KEYSPACE reply has no keyspace")
    return keyspaces


def _read_siblings(reader: FieldReader, info: ReplyInfo) -> GetResponse:
    siblings: list[Sibling] = []
    for _ in range(reader.read_int(2)):
        flags = reader.read_int(1)
        hlc = reader.read_int(8)
        expires_at = reader.read_int(8) / 1000 if flags & _SIBLING_EXPIRES else None
        value = reader.read_bytes(4)
        if flags & _SIBLING_TYPED:
            typed = read_typed_value(FieldReader(value))
            siblings.append(TypedSibling(value, hlc, expires_at, typed))
        elif not flags & _SIBLING_TOMBSTONE:
            siblings.append(Sibling(value, hlc, expires_at))
    return GetResponse(siblings, reader.read_bytes(2), info)


def _decode_info(reply: Reply) -> ReplyInfo:
    header = reply.header
    return ReplyInfo(
        node=reply.node,
        flags=ReplyFlags(header.flags & 0x7FFF),
        acks=header.acks,
        racks=header.racks,
        server_time=header.server_us / 1e6,
        epoch=header.epoch,
        explanation=_decode_explanation(reply),
    )


def _decode_explanation(reply: Reply) -> dict[str, Any] | None:
    """Drops a malformed explanation, which must not hide the outcome of the request."""
    if reply.explanation is None:
        return None
    try:
        return dict(json.loads(reply.explanation))
    except (TypeError, ValueError):
        return None
