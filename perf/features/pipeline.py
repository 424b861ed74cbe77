"""Connections, and waves of pipelined requests in any protocol."""

import contextlib
import itertools
import socket
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from store import HOST, LISTENERS, TIMEOUT_SECONDS, RowError, Store

CONNECTIONS = 8

# Sends the prepared requests and checks their replies. Only this call is measured.
type Send = Callable[[], object]


class Connection:
    def __init__(self, store: Store, listener: str) -> None:
        self._socket = socket.create_connection((HOST, store.port + LISTENERS[listener]), TIMEOUT_SECONDS)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        if store.tls:
            self._socket = store.tls.wrap_socket(self._socket, server_hostname=HOST)
        self._reader = self._socket.makefile("rb", 1 << 16)

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *_: object) -> None:
        self._reader.close()
        self._socket.close()

    def send(self, data: bytes) -> None:
        self._socket.sendall(data)

    def read_line(self) -> bytes:
        if not (line := self._reader.readline()):
            raise RowError("the server has closed the connection")
        return line.rstrip(b"\r\n")

    def read_exactly(self, length: int) -> bytes:
        if len(data := self._reader.read(length)) < length:
            raise RowError("the server has closed the connection")
        return data


@dataclass(frozen=True)
class Exchange:
    request: bytes
    check_reply: Callable[[Connection], object]


@contextlib.contextmanager
def prepare_waves(connect: Callable[[], Connection], exchanges: Sequence[Exchange], width: int) -> Iterator[Send]:
    """A wave has `width` requests, and begins when the one before it has all replies."""

    def send() -> None:
        for wave in itertools.batched(exchanges, width, strict=False):
            shares = [(it, wave[number :: len(connections)]) for number, it in enumerate(connections)]
            for connection, share in shares:
                connection.send(b"".join(it.request for it in share))
            for connection, share in shares:
                for exchange in share:
                    exchange.check_reply(connection)

    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(connect()) for _ in range(min(width, CONNECTIONS))]
        yield send
