"""Checks the codec against `docs/protocol-vectors.json`, as `net/tests/golden` does for Rust."""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields, is_dataclass
from pathlib import Path
from typing import Any
from unittest import TestCase

from coronet import (
    CoronetError,
    ErrorCode,
    FeedStart,
    Mutation,
    Page,
    ProtocolError,
    ServerError,
    TypedSibling,
    TypedValue,
)
from coronet._core import layout, replies, requests
from coronet._core.crc32c import compute_crc32c
from coronet._core.frame import (
    Op,
    Reply,
    ReplyReader,
    Request,
    RequestHeader,
    encode_request,
    seal_frame,
)
from coronet._core.routing import find_core, find_partition
from coronet._core.settings import ClientSettings
from coronet._core.xxh3 import compute_xxh3
from coronet.errors import create_server_error

VECTORS = json.loads((Path(__file__).parents[3] / "docs/protocol-vectors.json").read_bytes())
DECODERS: dict[int, Callable[[Reply], object]] = {
    Op.PING: lambda reply: {"payload": reply.bodies[-1]},
    Op.HELLO: layout.decode_layout,
    Op.PUT: replies.decode_written,
    Op.GET: replies.decode_siblings,
    Op.DELETE: replies.decode_written,
    Op.MULTI_GET: lambda reply: replies.decode_results(reply, 2),
    Op.LIST: replies.decode_page,
    Op.STATS: replies.decode_stats,
    Op.ROUTE: replies.decode_route,
    Op.TOPOLOGY: layout.decode_topology,
    Op.KEYSPACE: replies.decode_keyspaces,
    Op.WATCH: replies.decode_changes,
    Op.MUTATE: lambda reply: replies.decode_mutated(replies.decode_written(reply)),
}
MUTATIONS: dict[str, Callable[[Any], Mutation]] = {
    "increment": Mutation.increment,
    "add": lambda members: Mutation.add_members(*members),
    "remove": lambda members: Mutation.remove_members(*members),
    "assign": Mutation.assign,
    "assign_fields": Mutation.assign_fields,
    "remove_fields": lambda names: Mutation.remove_fields(*names),
    "touch": lambda _: Mutation.touch(),
}


def encode_texts(values: dict[str, Any]) -> dict[str, Any]:
    return {
        name: value.encode() if isinstance(value, str) else value for name, value in values.items()
    }


def build_mutation(mutation: dict[str, Any]) -> Mutation:
    (name,) = mutation.keys() - {"path"}
    return MUTATIONS[name](mutation[name]).at(*mutation.get("path", []))


def build_request(op: Op, body: dict[str, Any]) -> Request:
    match op:
        case Op.HELLO:
            settings = dict(body)
            core = settings.pop("core")
            return requests.build_hello(core, ClientSettings(**settings), has_optional_features=False)
        case Op.PUT | Op.DELETE:
            return requests.build_write(op, **encode_texts(body))
        case Op.GET | Op.ROUTE:
            return requests.build_lookup(op, **encode_texts(body))
        case Op.MULTI_GET:
            return requests.build_multi_get([key.encode() for key in body["keys"]])
        case Op.LIST:
            return requests.build_list(**encode_texts(body))
        case Op.KEYSPACE:
            return requests.build_keyspace(**body)
        case Op.WATCH:
            origin: FeedStart = "oldest" if body["origin"] else "now"
            position = body["position"].encode()
            return requests.build_watch(body["prefix"].encode(), position or origin)
        case Op.MUTATE:
            value = build_mutation(body["mutation"]).encode()
            return requests.build_write(op, body["key"].encode(), body["context"].encode(), value)
        case _:
            return Request(op, body.get("payload", "").encode())


def build_linearizable(op: Op, body: dict[str, Any]) -> Request:
    key = body["key"].encode()
    if op is Op.GET:
        return requests.build_linearizable_get(key)
    condition = body["context"].encode() or body["condition"]
    action = Op[body["action"].upper()]
    return requests.build_conditional(action, key, condition, body["value"].encode())


def read_reply(*pieces: bytes) -> Reply | None:
    reader = ReplyReader()
    reader.expect_reply(7)
    for piece in pieces:
        assert reader.take_reply() is None
        reader.append_input(piece)
    return reader.take_reply()


def decode_body(reply: Reply, vector: dict[str, Any]) -> object:
    try:
        replies.check_status(reply)
    except ServerError as error:
        return {"retry_after_ms": error.retry_after * 1000, "text": str(error).partition(": ")[2]}
    if vector.get("linearizable"):
        return replies.decode_conditional(reply)
    return DECODERS[reply.header.op](reply)


def convert_typed_value(typed: TypedValue) -> object:
    if isinstance(typed, dict):
        return {name.decode(): convert_typed_value(value) for name, value in typed.items()}
    return sorted(typed) if isinstance(typed, set) else typed


def convert_to_json(value: object) -> object:
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, ServerError):
        return {"status": value.code}
    if isinstance(value, TypedSibling):
        typed = convert_typed_value(value.typed)
        return {"typed": typed, "hlc": value.hlc, "expires_at": value.expires_at}
    if isinstance(value, Page):
        return {
            "keys": value.keys,
            "cursor": requests.split_position(value.next_position or b"")[1],
        }
    assert is_dataclass(value)
    return {
        field.name: getattr(value, field.name) for field in fields(value) if field.name != "info"
    }


class VectorTest(TestCase):
    def test_requests_encode_to_their_bytes(self) -> None:
        for vector in VECTORS["requests"]:
            build = build_linearizable if vector.get("linearizable") else build_request
            request = build(Op(vector["op"]), vector["body"])
            frame = encode_request(request, RequestHeader(**encode_texts(vector["header"])))
            self.assertEqual(frame.hex(), vector["hex"], vector["name"])

    def test_replies_that_arrive_byte_by_byte_decode_to_their_fields(self) -> None:
        for vector in VECTORS["replies"]:
            reply = read_reply(*(bytes([byte]) for byte in bytes.fromhex(vector["hex"])))
            assert reply
            self.assertEqual(reply.header._asdict(), vector["header"])
            body = json.dumps(decode_body(reply, vector), default=convert_to_json)
            self.assertEqual(json.loads(body), vector["body"])

    def test_vectors_have_exactly_the_operations_of_the_client(self) -> None:
        self.assertEqual({vector["op"] for vector in VECTORS["requests"]}, set(Op))
        self.assertEqual({vector["header"]["op"] for vector in VECTORS["replies"]}, set(Op))

    def test_vectors_have_each_kind_of_mutation(self) -> None:
        bodies = (vector["body"] for vector in VECTORS["requests"] if vector["op"] == Op.MUTATE)
        names = {name for body in bodies for name in body["mutation"]}
        self.assertEqual(names, {"path", *MUTATIONS})

    def test_invalid_replies_are_refused(self) -> None:
        for vector in VECTORS["invalid_replies"]:
            with self.assertRaises(ProtocolError, msg=vector["name"]):
                read_reply(bytes.fromhex(vector["hex"]))

    def test_damaged_bodies_raise_only_errors_of_the_client(self) -> None:
        for vector in VECTORS["replies"]:
            content = bytes.fromhex(vector["hex"])[8:]
            for at in range(2, len(content)):
                for rest in (b"", b"\x00" + content[at + 1 :], b"\xff" + content[at + 1 :]):
                    with suppress(CoronetError):
                        if reply := read_reply(seal_frame(content[:at] + rest)):
                            decode_body(reply, vector)

    def test_hashes_match(self) -> None:
        for vector in VECTORS["hashes"]:
            data = bytes(at % 251 for at in range(vector["length"]))
            self.assertEqual(f"{compute_xxh3(data):016x}", vector["xxh3"])
            self.assertEqual(f"{compute_crc32c(data):08x}", vector["crc32c"])

    def test_routes_and_keyspace_ids_match(self) -> None:
        for vector in VECTORS["routes"]:
            partition = find_partition(vector["key"].encode(), vector["partitions"])
            self.assertEqual(partition, vector["partition"])
            self.assertEqual(
                find_core(partition, vector["partitions"], vector["cores"]), vector["core"]
            )
        for vector in VECTORS["keyspaces"]:
            self.assertEqual(requests.Keyspace(vector["name"]).id, vector["id"])

    def test_errors_match(self) -> None:
        self.assertEqual({vector["status"] for vector in VECTORS["errors"]}, set(ErrorCode))
        for vector in VECTORS["errors"]:
            error = create_server_error(vector["status"], is_write=True)
            self.assertEqual(error.possibly_applied, vector["possibly_applied"])
            self.assertEqual(
                error.is_retryable, vector["retry"] or error.code == ErrorCode.IN_DOUBT
            )
