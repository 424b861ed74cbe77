"""Requests in the binary protocol, with the frames that the Rust client sends."""

import base64
import struct
from contextlib import AbstractContextManager
from functools import partial

from frames import Flag, Op, encode_frame, encode_list, encode_string, encode_write_fields, read_frame
from operations import Get, GetMany, List, Mutate, Request, Touch, Write
from pipeline import Connection, Exchange, Send, prepare_waves
from store import Store, expect

WRONG_TYPE = 0x2018
CONDITIONS = {"absent": 1, "present": 2, "unchanged": 3}
PUT_ACTION, DELETE_ACTION, EXPIRY_ACTION = 1, 2, 4
MUTATIONS = {"increment": 1, "add": 2, "remove": 3, "assign": 4, "remove_fields": 6, "touch": 7}
PAGE_KEYS, PAGE_CREDIT = 1000, 4


def connect(store: Store) -> Connection:
    connection = Connection(store, "clients")
    connection.send(encode_frame(0, Op.HELLO, struct.pack("<BBHQH", 1, 1, 0xFFFF, 1, 0)))
    frame = read_frame(connection)
    expect(frame.status == 0, frame)
    return connection


def encode_write(number: int, op: Op, request: Write | Touch | Mutate, value: bytes, flags: Flag = Flag.NONE) -> bytes:
    context = base64.urlsafe_b64decode(request.context + "==") if isinstance(request, Write) else b""
    more_flags, fields = encode_write_fields(None if isinstance(request, Mutate) else request.lifetime)
    body = struct.pack("<IH", len(request.key), len(context)) + request.key.encode() + context + value
    return encode_frame(number, op, fields + body, flags | more_flags)


def encode_conditional(number: int, request: Write | Touch, condition: str, action: int, value: str = "") -> bytes:
    operation = struct.pack("<BBBI", CONDITIONS[condition], action, 0, 0) + value.encode()
    return encode_write(number, Op.PUT, request, operation, Flag.LINEARIZABLE)


def encode_mutation(request: Mutate) -> bytes:
    head = encode_list(request.path) + bytes([MUTATIONS[request.action]])
    match request.action:
        case "increment":
            return head + struct.pack("<q", int(request.operand))
        case "assign":
            return head + encode_string(request.operand)
    return head + encode_list((request.operand,))


def encode_listing(prefix: str, cursor: bytes = b"") -> bytes:
    head = struct.pack("<IHHII", PAGE_KEYS, PAGE_CREDIT, 0, len(prefix), len(cursor))
    return encode_frame(1, Op.LIST, head + prefix.encode() + cursor)


def check_replies(start: bytes, connection: Connection, count: int = 1) -> None:
    """Replies come in any order, so these may belong to other requests of the wave, which are of the same kind."""
    while count:
        frame = read_frame(connection)
        is_first_touch = frame.request_id % 2 == 0
        expect(frame.status == WRONG_TYPE if is_first_touch else frame.status == 0, frame)
        expect(is_first_touch or frame.body.startswith(start), frame)
        count -= not frame.has_more


def check_listing(request: List, connection: Connection) -> None:
    count = 0
    while True:
        frame = read_frame(connection)
        expect(frame.status == 0, frame)
        keys, offset = int.from_bytes(frame.body[:4], "little"), 4
        for _ in range(keys):
            offset += 22 + struct.unpack_from("<18xI", frame.body, offset)[0]
        count, cursor = count + keys, frame.body[offset + 4 :]
        if frame.has_more:
            continue
        if not cursor:
            return expect(count == request.count, f"{count} keys")
        connection.send(encode_listing(request.prefix, cursor))


def build_exchange(number: int, request: Request) -> Exchange:
    """`number` is odd."""
    check_status, check_applied = partial(check_replies, b""), partial(check_replies, b"\1")
    match request:
        case Get(key, is_linearizable, siblings):
            frame = encode_frame(number, Op.GET, encode_string(key), Flag(Flag.LINEARIZABLE * is_linearizable))
            return Exchange(frame, partial(check_replies, struct.pack("<H", siblings)))
        case GetMany(keys):
            body = struct.pack("<H", len(keys)) + b"".join(map(encode_string, keys))
            return Exchange(encode_frame(number, Op.MULTI_GET, body), check_status)
        case Write(_, value, condition):
            if condition:
                action = DELETE_ACTION if value is None else PUT_ACTION
                return Exchange(encode_conditional(number, request, condition, action, value or ""), check_applied)
            op = Op.DELETE if value is None else Op.PUT
            return Exchange(encode_write(number, op, request, (value or "").encode()), check_status)
        case Touch():
            # The client tries a mutation, which a plain value refuses, and then sends a conditional write.
            first = encode_write(number + 1, Op.MUTATE, request, encode_list(()) + bytes([MUTATIONS["touch"]]))
            second = encode_conditional(number, request, "present", EXPIRY_ACTION)
            return Exchange(first + second, partial(check_applied, count=2))
        case Mutate():
            return Exchange(encode_write(number, Op.MUTATE, request, encode_mutation(request)), check_status)
        case List(prefix):
            return Exchange(encode_listing(prefix), partial(check_listing, request))


def prepare(store: Store, requests: list[Request], width: int) -> AbstractContextManager[Send]:
    exchanges = [build_exchange(2 * number + 1, it) for number, it in enumerate(requests)]
    return prepare_waves(partial(connect, store), exchanges, width)
