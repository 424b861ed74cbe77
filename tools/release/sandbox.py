"""Runs the programs of one release in a scratch directory, on a loopback address of its own."""

import os
import random
import socket
import subprocess
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

TIMEOUT_SECONDS = 120
"""Longest wait for anything; it allows for a host that runs other tests."""
LISTENERS = ("clients", "peers", "http", "resp")
NODES = ("1", "2", "3")
TEST_OCTETS = range(100, 200)
RECORDING_OCTETS = range(200, 255)
"""Nodes of a sample still dial the address at which they were recorded, so no test may listen there."""


class StepError(Exception):
    """A step could not be run, so the steps after it are pointless."""


@dataclass(frozen=True)
class Programs:
    coronet: Path
    coronetd: Path


def wait_until(what: str, is_reached: Callable[[], bool], poll_seconds: float = 0.1) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_reached():
        if time.monotonic() > deadline:
            raise StepError(f"waited {TIMEOUT_SECONDS} s in vain until {what}")
        time.sleep(poll_seconds)


def draw_host(octets: range) -> str:
    """All hosts have the same length, so that a reply with an address has a fixed layout."""
    return "127." + ".".join(str(random.choice(octets)) for _ in range(3))


def is_free(address: tuple[str, int]) -> bool:
    try:
        socket.create_server(address).close()
    except OSError:
        return False
    return True


class Sandbox:
    def __init__(self, programs: Programs, directory: Path, host: str) -> None:
        self.programs = programs
        self.directory = directory
        free = filter(is_free, ((host, port) for port in range(18000, 19000)))
        self.addresses = {listener + node: next(free) for node in NODES for listener in LISTENERS}
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    def expand(self, word: str) -> str:
        """Replaces `{clients1}`, `{peers2}` and so on by these addresses."""
        for name, (host, port) in self.addresses.items():
            word = word.replace(f"{{{name}}}", f"{host}:{port}")
        return word

    def _prepare(self, words: list[str]) -> tuple[list[str], dict[str, str]]:
        """As in a shell, variables may precede the program, and `*` matches files."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("CORONET_")}
        environment["NO_COLOR"] = "1"
        words = [self.expand(word) for word in words]
        while "=" in words[0]:
            name, _, value = words.pop(0).partition("=")
            environment[name] = value
        if words[0] == "coronet":
            environment.setdefault("CORONET_ADDR", self.expand("{clients1}"))
        command = [str({"coronet": self.programs.coronet, "coronetd": self.programs.coronetd}[words[0]])]
        for word in words[1:]:
            command += sorted(map(str, self.directory.glob(word))) if "*" in word else [word]
        return command, environment

    def run(self, words: list[str]) -> subprocess.CompletedProcess[str]:
        command, environment = self._prepare(words)
        return subprocess.run(
            command,
            cwd=self.directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            errors="backslashreplace",
            timeout=TIMEOUT_SECONDS,
        )

    def spawn(self, name: str, words: list[str]) -> None:
        command, environment = self._prepare(words)
        with (self.directory / f"{name}.out").open("wb") as log:
            self._processes[name] = subprocess.Popen(
                command, cwd=self.directory, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def spawn_node(self, node: str, data_dir: str, variables: list[str]) -> None:
        # The kernel releases the ports of a killed process with a short delay.
        wait_until("the ports are free", lambda: all(is_free(self.addresses[name + node]) for name in LISTENERS))
        common = [f"CORONET_LISTEN_{name.upper()}={{{name}{node}}}" for name in ("clients", "peers", "http")]
        common += ["CORONET_CORES_DATA=1", "CORONET_PARTITIONS=16", "CORONET_LIMITS_CONNECTIONS=100"]
        common += ["CORONET_WRITE_ALLOW_VOLATILE_DISK=true", "CORONET_CLUSTER_CREATE=true"]
        self.spawn(node, [*common, *variables, "coronetd", "--data-dir", data_dir])

    def start_node(self, node: str, data_dir: str, variables: list[str]) -> None:
        """Returns when the node listens. It may not serve yet."""
        self.spawn_node(node, data_dir, variables)
        process = self._processes[node]
        wait_until(f"node {node} is ready", lambda: process.poll() is not None or " ready: " in self._read_log(node))
        if process.poll() is not None:
            raise StepError(f"node {node} has exited with code {process.returncode}")

    def end(self, name: str, signal: int) -> None:
        self._processes[name].send_signal(signal)
        self._processes[name].wait(TIMEOUT_SECONDS)

    def kill(self, names: Collection[str]) -> set[int]:
        """Kills the processes at once, and returns their exit codes."""
        for name in names:
            self._processes[name].kill()
        return {self._processes[name].wait() for name in names}

    def kill_all(self) -> None:
        self.kill(self._processes)

    def _read_log(self, name: str) -> str:
        return (self.directory / f"{name}.out").read_text(errors="replace")

    def read_logs(self) -> str:
        return "".join(f"--- process {name} ---\n{self._read_log(name)}" for name in self._processes)


@contextmanager
def open_sandbox(programs: Programs, octets: range = TEST_OCTETS) -> Iterator[Sandbox]:
    with TemporaryDirectory() as directory:
        sandbox = Sandbox(programs, Path(directory), draw_host(octets))
        try:
            yield sandbox
        finally:
            sandbox.kill_all()
