"""A running Valkey or Coronet, as its clients see it, and what its processes spend."""

import os
import re
import resource
import ssl
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

HOST = "127.0.0.1"
# The offsets of a node's ports.
LISTENERS = {"clients": 0, "peers": 1, "http": 2, "resp": 3}
TIMEOUT_SECONDS = 300
# The third replica of a write, and the commit of a round, work after the reply.
TRAILING_SECONDS = 0.02
PROBE_SECONDS = 0.02
# CPU seconds per second that a settled store may take beyond twice its idle load.
MAX_SETTLED_LOAD = 0.02


class RowError(Exception):
    """A store has refused a request, or its reply shows that the request did not do its work."""


def expect(condition: bool, reply: object) -> None:
    if not condition:
        raise RowError(f"unexpected reply {reply!r:.200}")


@dataclass(frozen=True)
class Setup:
    name: str
    nodes: int
    down: int = 0
    consistency: str = "ordered"

    @property
    def replicas(self) -> int:
        return self.nodes - self.down


@dataclass(frozen=True)
class Column:
    """Identifies a store across restarts. Valkey has no build."""

    setup: Setup
    build: Path | None = None
    # Tells two copies of one build apart.
    number: int = 0


VALKEY = Column(Setup("Valkey", 1))


@dataclass(frozen=True)
class Cost:
    """Per request or key, over all processes of a store."""

    micros: float
    written_bytes: float
    # Of the `coronet` processes that made the requests.
    tool_micros: float


@dataclass
class Store:
    column: Column
    # The first port of its first node, which gets all requests.
    port: int
    pids: list[int] = field(default_factory=list)
    password: str = ""
    tls: ssl.SSLContext | None = None
    # CPU seconds per second.
    idle_load: float = 0

    @property
    def is_valkey(self) -> bool:
        return self.column == VALKEY

    def run_tool(self, *arguments: str | Path, script: str = "") -> str:
        """Runs the `coronet` of this store's build."""
        command = [f"{self.column.build}/coronet", "--addr", f"{HOST}:{self.port}", *arguments]
        run = subprocess.run(command, input=script, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        if run.returncode:
            raise RowError(f"`coronet {arguments[0]}` ended with code {run.returncode}: {run.stderr.strip():.300}")
        return run.stdout

    def read_cpu_seconds(self) -> float:
        # The clock that clock_getcpuclockid returns: finer than /proc, and it includes threads that have ended.
        own = sum(time.clock_gettime(~pid << 3 | 2) for pid in self.pids)
        # Valkey forks to fill a replica.
        stats = (Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in self.pids)
        return own + sum(int(it[13]) + int(it[14]) for it in stats) / os.sysconf("SC_CLK_TCK")

    def count_written_bytes(self) -> int:
        text = "".join(Path(f"/proc/{pid}/io").read_text() for pid in self.pids)
        return sum(map(int, re.findall(r"^write_bytes: (\d+)", text, re.MULTILINE)))

    def settle(self, max_seconds: float) -> None:
        """Waits for the end of flushes, compactions and other work that earlier requests have caused."""
        for _ in range(int(max_seconds / PROBE_SECONDS)):
            before = self.read_cpu_seconds()
            time.sleep(PROBE_SECONDS)
            if (self.read_cpu_seconds() - before) / PROBE_SECONDS < MAX_SETTLED_LOAD + 2 * self.idle_load:
                return

    def measure(self, work: Callable[[], object], units: int) -> Cost:
        written, tool = self.count_written_bytes(), read_tool_seconds()
        started, before = time.monotonic(), self.read_cpu_seconds()
        work()
        time.sleep(TRAILING_SECONDS)
        seconds = self.read_cpu_seconds() - before - self.idle_load * (time.monotonic() - started)
        written, tool = self.count_written_bytes() - written, read_tool_seconds() - tool
        return Cost(max(seconds, 0) * 1e6 / units, written / units, tool * 1e6 / units)


def read_tool_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
