"""One address for all nodes, like that of a load balancer. It records what libraries hide by their retries."""

import itertools
import socket
import threading
from contextlib import AbstractContextManager, suppress
from typing import BinaryIO

from nodes import TIMEOUT_SECONDS

NO_REPLY = "no reply"


def read_frame(stream: BinaryIO) -> bytes:
    line = stream.readline()
    if not line.endswith(b"\n"):
        raise ConnectionError("the connection is closed")
    if line[0] in b"$=" and int(line[1:]) >= 0:
        return line + stream.read(int(line[1:]) + 2)
    parts = int(line[1:]) * (2 if line[0] in b"%" else 1) if line[0] in b"*~%" else 0
    return line + b"".join(read_frame(stream) for _ in range(parts))


def has_left(client: socket.socket) -> bool:
    with suppress(BlockingIOError):
        return not client.recv(1, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    return False


class Relay(AbstractContextManager["Relay"]):
    def __init__(self, port: int, node_ports: list[int]) -> None:
        # Each command that got an error, or NO_REPLY because its node has died or its client has timed out.
        self.failures: list[tuple[bytes, str]] = []
        self.node_ports = node_ports
        # New connections wait while this is held.
        self.gate = threading.Lock()
        self.listener = socket.create_server(("127.0.0.1", port))
        self.acceptor = threading.Thread(target=self.accept)
        self.acceptor.start()

    def __exit__(self, *_: object) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.acceptor.join()
        self.listener.close()

    def accept(self) -> None:
        with suppress(OSError):
            for number in itertools.count():
                threading.Thread(target=self.serve, args=(self.listener.accept()[0], number), daemon=True).start()

    def serve(self, client: socket.socket, number: int) -> None:
        with self.gate:
            address = ("127.0.0.1", self.node_ports[number % len(self.node_ports)])
        with client, suppress(OSError), socket.create_connection(address, TIMEOUT_SECONDS) as node:
            commands, replies = client.makefile("rb"), node.makefile("rb")
            while True:
                command = read_frame(commands)
                try:
                    node.sendall(command)
                    reply = read_frame(replies)
                except OSError:
                    self.failures.append((command, NO_REPLY))
                    return
                if has_left(client):
                    self.failures.append((command, NO_REPLY))
                elif reply.startswith(b"-"):
                    self.failures.append((command, reply[1:].decode().strip()))
                client.sendall(reply)
