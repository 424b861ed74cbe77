"""The nodes of one build on one CPU, their counters, and the clients that load them from another CPU."""

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from local_nodes import PORT, Nodes, start_empty_nodes

VALKEY_BENCHMARK = Path(__file__).resolve().parents[2] / "target/valkey/bin/valkey-benchmark"
CPUS = sorted(os.sched_getaffinity(0))
# Room for five nodes, which take 10 ports each.
PORTS_PER_CLUSTER = 50
RESP_PORT_OFFSET = 7
TIMEOUT_SECONDS = 60
# The third replica of a write, and the commit of a round, work after the reply.
TRAILING_SECONDS = 0.05
QUIET_SECONDS = 0.7
# Bytes that idle nodes may read and write within `QUIET_SECONDS`.
MAX_QUIET_BYTES = 128 << 10

type Command = Sequence[str | bytes]


class Connection:
    """A RESP client for commands whose replies are one line."""

    def __init__(self, stream: socket.socket) -> None:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._stream = stream
        self._replies = stream.makefile("rb")

    def send(self, commands: Sequence[Command]) -> None:
        parts = []
        for command in commands:
            words = [word.encode() if isinstance(word, str) else word for word in command]
            parts += [b"*%d\r\n" % len(words), *(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)]
        self._stream.sendall(b"".join(parts))

    def expect(self, reply: str, count: int = 1) -> None:
        for _ in range(count):
            if (found := self._replies.readline().decode().rstrip()) != reply:
                sys.exit(f"a Redis command got {found!r} instead of {reply!r}, so the run has no result")

    def call(self, command: Command, reply: str) -> None:
        self.send([command])
        self.expect(reply)


class Cluster:
    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._resp_port: int = nodes.port + RESP_PORT_OFFSET

    def run_command(self, arguments: str, node: int = 0) -> None:
        run_program(self._nodes.build_command(arguments, node))

    def run_bench(self, keyspace: str, options: str) -> Any:
        """Returns the report of a run without failed requests and misses."""
        report = json.loads(run_program(self._nodes.build_bench(f"--keyspace {keyspace} {options}")))
        # A load repeats a refused write until it succeeds.
        errors = "--load-only" not in options and report["errors"]
        if problem := errors or (report["get"] and report["get"]["missing"] and "reads without a value"):
            sys.exit(f"`bench {options}` in the keyspace {keyspace} had {problem}, so the run has no result")
        return report

    def run_valkey_benchmark(self, database: int, options: str) -> None:
        """An error reply ends the program with exit code 1."""
        target = f"-q -h 127.0.0.1 -p {self._resp_port} --dbnum {database}"
        run_program([VALKEY_BENCHMARK, *target.split(), *options.split()])

    @contextlib.contextmanager
    def connect(self, database: int) -> Iterator[Connection]:
        with socket.create_connection(("127.0.0.1", self._resp_port), TIMEOUT_SECONDS) as stream:
            connection = Connection(stream)
            connection.call(["SELECT", str(database)], "+OK")
            yield connection

    def read_cpu_micros(self) -> float:
        # The clock that clock_getcpuclockid returns: finer than /proc, and it includes threads that have ended.
        return sum(time.clock_gettime(~int(pid) << 3 | 2) for pid in self._nodes.pids) * 1e6

    def count_disk_bytes(self, *counters: str) -> int:
        """Adds up these lines of /proc/PID/io."""
        text = "".join(Path(f"/proc/{pid}/io").read_text() for pid in self._nodes.pids)
        return sum(int(count) for name in counters for count in re.findall(rf"^{name}: (\d+)", text, re.MULTILINE))


def run_program(command: Sequence[str | Path]) -> str:
    run = subprocess.run(command, capture_output=True, text=True, check=False, timeout=TIMEOUT_SECONDS)
    if run.returncode:
        sys.exit(f"`{' '.join(map(str, command))}` ended with code {run.returncode}: {run.stderr or run.stdout}")
    return run.stdout


def wait_for_compactions(clusters: Sequence[Cluster]) -> None:
    def count_bytes() -> list[int]:
        return [cluster.count_disk_bytes("read_bytes", "write_bytes") for cluster in clusters]

    for _ in range(int(TIMEOUT_SECONDS / QUIET_SECONDS)):
        before = count_bytes()
        time.sleep(QUIET_SECONDS)
        if all(new - old <= MAX_QUIET_BYTES for old, new in zip(before, count_bytes(), strict=True)):
            return
    sys.exit(f"the nodes still use their disks {TIMEOUT_SECONDS} s after a load, so the run has no result")


@contextlib.contextmanager
def start_clusters(builds: Sequence[Path], nodes: int, settings: dict[str, str]) -> Iterator[list[Cluster]]:
    """Yields one cluster for each entry of `builds`, and leaves this process on the CPU of the clients."""
    with contextlib.ExitStack() as stack:
        clusters = []
        # The nodes inherit the CPU.
        os.sched_setaffinity(0, CPUS[:1])
        for number, build in enumerate(builds):
            port = int(PORT) + PORTS_PER_CLUSTER * number
            options = ["--resp", str(port + RESP_PORT_OFFSET)]
            started = stack.enter_context(start_empty_nodes(build, nodes, 1, settings, str(port), options))
            if len(started.pids) != nodes:
                sys.exit(f"the nodes of {build} did not start at port {port}: check the build, or set another PORT")
            clusters.append(Cluster(started))
        os.sched_setaffinity(0, CPUS[1:2])
        yield clusters
