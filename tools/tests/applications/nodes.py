"""Nodes that a test stops and starts, and a Redis client that hides nothing of a reply.

CORONETD names the program, and PORT the first of 30 ports.
"""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from pathlib import Path
from typing import Any

PORT = int(os.environ["PORT"])
TIMEOUT_SECONDS = 120


def wait_until(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        with suppress(OSError):
            if is_done():
                return
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.05)


class Connection(AbstractContextManager["Connection"]):
    """Statuses, errors, nulls and the scalars of RESP3 retain their first character."""

    def __init__(self, port: int, host: str = "127.0.0.1") -> None:
        with socket.create_connection((host, port), TIMEOUT_SECONDS) as connection:
            self.stream = connection.makefile("rwb")

    def __exit__(self, *_: object) -> None:
        self.stream.close()

    def run(self, line: str) -> Any:
        """Semicolons separate the commands of a pipeline. Returns the last reply."""
        return self.send([command.split() for command in line.split(";")])[-1]

    def send(self, commands: list[list[str]]) -> list[Any]:
        for words in commands:
            self.stream.write((f"*{len(words)}\r\n" + "".join(f"${len(it)}\r\n{it}\r\n" for it in words)).encode())
        self.stream.flush()
        return [self.read() for _ in commands]

    def read(self) -> Any:
        line = self.stream.readline().decode().removesuffix("\r\n")
        match line[:1], line[1:]:
            case "", _:
                raise ConnectionError("the server has closed the connection")
            case ":", number:
                return int(number)
            case ("+" | "-" | "_" | "," | "(" | "#", _) | (_, "-1"):
                return line
            case "$", length:
                return self.stream.read(int(length) + 2)[:-2]
            case "=", length:
                return "=" + self.stream.read(int(length) + 2)[:-2].decode()
            case "%", length:
                return {self.read(): self.read() for _ in range(int(length))}
            case kind, length:
                return (set if kind == "~" else list)(self.read() for _ in range(int(length)))


def ask(port: int, line: str) -> Any:
    with Connection(port) as connection:
        return connection.run(line)


class Nodes(AbstractContextManager["Nodes"]):
    """A node is named by its port for Redis clients."""

    def __init__(self, count: int, **settings: str) -> None:
        # On a disk that other tests keep busy, a sync can outlast the default timeouts of clients.
        has_room = shutil.disk_usage("/dev/shm").free > 2 << 30
        self.directory = tempfile.TemporaryDirectory(dir="/dev/shm" if has_room else None)
        self.ports = [PORT + 10 * index + 5 for index in range(count)]
        self.addresses = [f"127.0.0.1:{port}" for port in self.ports]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.settings = {"partitions": "16", "memory_memtable": "4MiB", "memory_block_cache": "16MiB"} | settings
        self.settings["write_allow_volatile_disk"] = "true"
        if count > 1:
            self.settings["cluster_initial_nodes"] = ",".join(f"127.0.0.1:{port - 4}" for port in self.ports)
            self.settings["cluster_create"] = "true"

    def __enter__(self) -> Nodes:
        try:
            for port in self.ports:
                self.start(port)
            self.wait_for_shares()
            wait_until("conditional writes work", lambda: ask(self.ports[0], "GETDEL absent") == "$-1")
        except BaseException as error:
            self.__exit__(type(error))
            raise
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        for port in list(self.processes):
            self.stop(port, signal.SIGKILL)
        if failure:
            for log in sorted(Path(self.directory.name).glob("*.log")):
                print(log.name, *log.read_text().splitlines()[-15:], sep="\n  ")
        self.directory.cleanup()

    def start(self, port: int, **settings: str) -> None:
        path = f"{self.directory.name}/{port}"
        offsets = {"clients": 5, "peers": 4, "http": 3, "resp": 0}
        settings |= {f"listen_{name}": f"127.0.0.1:{port - offset}" for name, offset in offsets.items()}
        variables = {f"CORONET_{name.upper()}": value for name, value in (self.settings | settings).items()}
        cpus = sorted(os.sched_getaffinity(0))
        cpu = cpus[self.ports.index(port) % len(cpus)]
        command = [os.environ["CORONETD"], "--data-dir", path, "--cores", f"{cpu}-{cpu}"]
        with open(f"{path}.log", "a") as log:
            self.processes[port] = subprocess.Popen(command, env=os.environ | variables, stdout=log, stderr=log)

    def stop(self, port: int, how: signal.Signals) -> None:
        self.processes[port].send_signal(how)
        self.processes[port].wait(TIMEOUT_SECONDS)
        del self.processes[port]

    def wait_for_shares(self, expected: list[int] | None = None) -> None:
        """Until all running nodes name these ports; by default, those of each other's cluster clients."""
        ports = sorted(expected or [port - 5 * (len(self.ports) > 1) for port in self.processes])

        def is_known(asked: int) -> bool:
            shares = ask(asked, "CLUSTER SLOTS")
            return isinstance(shares, list) and sorted(share[2][1] for share in shares) == ports

        wait_until(f"the nodes name {ports}", lambda: all(map(is_known, self.processes)))
