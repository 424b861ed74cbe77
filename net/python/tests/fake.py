"""A scripted node on loopback. It answers HELLO and TOPOLOGY; a handler gets all other requests."""

import asyncio
import socket
from collections.abc import Callable
from dataclasses import astuple, dataclass
from struct import pack, unpack
from typing import cast

from .wire import FieldReader, Limits, Op, RequestHeader, seal_frame

PARTITIONS = 64
HEADER_FORMAT = "<BBHQIHBBHHQ"
FLAG_MORE = 2


@dataclass
class NodeConfig:
    id: int = 42
    cores: int = 1
    epoch: int = 1
    in_flight: int = 1024
    clock_us: int = 1_000_000
    features: int = 6
    limits: Limits = Limits(17 << 20, 68 << 20, 64 << 10, 16 << 20)
    topology: bytes = pack("<BBHIH", 1, 1, 0, 0, 0)


def prefix_length(width: int, data: bytes) -> bytes:
    return len(data).to_bytes(width, "little") + data


def encode_siblings(*values: bytes, context: bytes = b"context") -> bytes:
    siblings = b"".join(pack("<BQ", 0, 1) + prefix_length(4, value) for value in values)
    return pack("<H", len(values)) + siblings + prefix_length(2, context)


class Received:
    """A request, with the ways to answer it."""

    def __init__(self, conn: "FakeConn", content: bytes) -> None:
        self.conn = conn
        self.node = conn.node.config.id
        self.frame_bytes = 8 + len(content)
        self.body = body = FieldReader(content)
        _, self.op, flags, *fields, _, epoch = unpack(HEADER_FORMAT, body.read_exactly(32))
        self.header = RequestHeader(*fields)
        self.header.epoch = epoch
        self.header.is_retry = bool(flags & 2)
        self.header.is_lifetime = bool(flags & 128)
        self.header.token = body.read_exactly(16) if flags & 1 else None
        self.header.first_attempt_us = body.read_int(8) if flags & 8 else None
        self.header.expiry_ms = body.read_int(8) if flags & 16 else None
        self.header.keyspace = body.read_int(4) if flags & 4 else 0
        if self.op in (Op.GET, Op.ROUTE):
            self.key = body.read_bytes(4)
        elif self.op in (Op.PUT, Op.DELETE):
            key_bytes, context_bytes = unpack("<IH", body.read_exactly(6))
            self.key = body.read_exactly(key_bytes)
            self.context = body.read_exactly(context_bytes)
            self.value = content[body._offset :]

    def reply(
        self, body: bytes, status: int = 0, flags: int = 0, partition: int = 0, acks: int = 1
    ) -> None:
        start = pack("<BBHQ", 1, self.op, 0x8000 | flags, self.header.request_id)
        rest = pack("<IHBBHHQ", 0, partition, acks, 1, status, 0, self.conn.node.config.epoch)
        self.conn.transport.write(seal_frame(start + rest + body))

    def serve(self) -> None:
        """Returns the key as the value of a read, and accepts a write."""
        self.reply(encode_siblings(self.key) if self.op == Op.GET else pack("<QH", 7, 0))

    def disconnect(self) -> None:
        self.conn.transport.abort()

    def ignore(self) -> None:
        pass


Handler = Callable[[Received], None]


def refuse_with(status: int, retry_after_ms: int = 0) -> Handler:
    body = pack("<I", retry_after_ms) + prefix_length(2, b"as scripted")
    return lambda request: request.reply(body, status)


def follow_script(*handlers: Handler) -> Handler:
    """Uses each handler for one request, then serves."""
    remaining = iter(handlers)
    return lambda request: next(remaining, Received.serve)(request)


class FakeConn(asyncio.Protocol):
    def __init__(self, node: "FakeNode") -> None:
        self.node = node
        self.core = 0
        self.reads = 0
        self._input = bytearray()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.node.conns.append(self)
        if not self.node.is_running:
            self.transport.abort()

    def data_received(self, data: bytes) -> None:
        self.reads += 1
        self._input += data
        while len(self._input) >= (end := 4 + int.from_bytes(self._input[:4], "little")):
            request = Received(self, bytes(self._input[8:end]))
            del self._input[:end]
            if request.op == Op.HELLO:
                self.node.greet(request)
            elif request.op == Op.TOPOLOGY:
                request.reply(self.node.config.topology)
            else:
                self.node.handle(request)


def answer_hello(request: Received) -> None:
    conn = request.conn
    config = conn.node.config
    _, wanted, features = unpack("<HHQ", request.body.read_exactly(12))
    assert features & 4, "without ASCENDING_IDS, refused uploads would be copied"
    conn.core = wanted if wanted < config.cores else conn.core
    body = pack("<BxHIQQ16xQ", 1, conn.core, PARTITIONS, config.epoch, config.id, config.features)
    body += pack("<5IH", *astuple(config.limits), config.in_flight, config.cores)
    request.reply(body + pack("<H", 4720) * config.cores + pack("<Q", config.clock_us))


class FakeNode:
    def __init__(self, config: NodeConfig, handle: Handler) -> None:
        self.config = config
        self.handle = handle
        self.greet: Handler = answer_hello
        self.conns: list[FakeConn] = []
        self.is_running = False
        # Bound but not listening: while the node is stopped, no other program gets its port.
        self.reservation = socket.socket()
        self.reservation.bind(("127.0.0.1", 0))
        self.reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        self.address = f"127.0.0.1:{self.reservation.getsockname()[1]}"

    async def start(self) -> None:
        host, port = self.reservation.getsockname()
        self.is_running = True
        self._server = await asyncio.get_running_loop().create_server(
            lambda: FakeConn(self), host, port, reuse_port=True
        )

    async def stop(self) -> None:
        self.is_running = False
        # asyncio leaks a connection that it has just accepted if its server closes first.
        for listener in self._server.sockets:
            asyncio.get_running_loop().remove_reader(listener.fileno())
        await asyncio.sleep(0)
        self._server.close()
        for conn in self.conns:
            conn.transport.abort()
        await asyncio.sleep(0)
