"""The eight loads, and how one of them is measured on a running server."""

import itertools
import os
import time
from dataclasses import dataclass
from pathlib import Path

import cassandra
import page_cache
import servers

TIME_FACTOR = float(os.environ.get("TIME_FACTOR", 1))
JIT_SECONDS = float(os.environ.get("JIT_SECONDS", 120))
CACHE_MIB = int(os.environ.get("CACHE_MIB", 32))
VALUE_BYTES = 1024
ALL_KEYS = 10 * (CACHE_MIB << 20) // VALUE_BYTES
# A quarter of the cache. These keys are stored first, so they are read from the cache and not from a memtable.
CACHED_KEYS = ALL_KEYS // 40
# Seconds of warm-up and of measurement; those of writes include flushes and compactions.
SECONDS = {"GET": (3, 4), "PUT": (3, 9)}
# The JIT has settled once its compilers take less than this share of the server's CPU time.
SETTLED_JIT_SHARE = 0.1


@dataclass(frozen=True)
class Load:
    operation: str
    is_cached: bool
    is_pipelined: bool

    def __str__(self) -> str:
        data = "cached" if self.is_cached else "10 x cache"
        return f"{self.operation}, {data}, {'pipelined' if self.is_pipelined else 'one per connection'}"


# Reads come first, so that no compaction is charged to them.
LOADS = [Load(*load) for load in itertools.product(("GET", "PUT"), (True, False), (True, False))]


@dataclass(frozen=True)
class Shapes:
    """Connections and depth, as options of `coronet bench`."""

    pipelined: str
    single: str


@dataclass(frozen=True)
class Figures:
    throughput: float
    # Without the JIT compilers.
    cpu_micros: float
    p99_micros: float
    device_bytes: float
    server_percent: float
    generator_percent: float
    jit_percent: float
    request_bytes: float
    reply_bytes: float

    def has_jit_settled(self) -> bool:
        return self.jit_percent <= SETTLED_JIT_SHARE * (self.jit_percent + self.server_percent)


class Runner:
    """Runs the generator against one start of a server."""

    # A repeated seed would repeat the keys, which a cache may still hold.
    seeds = itertools.count(1)

    def __init__(self, build: Path, server: servers.Server, shapes: Shapes) -> None:
        self.build = build
        self.server = server
        self.shapes = shapes
        self.jit_seconds_left = JIT_SECONDS

    def store_keys(self) -> None:
        options = f"{self.shapes.pipelined} --keys {ALL_KEYS} --value-size {VALUE_BYTES} --load-only"
        servers.run_bench(self.build, self.server, f"{options} {self.server.load_options}")
        self.server.wait_until_idle()

    def format_options(self, load: Load, seconds: float) -> str:
        shape = self.shapes.pipelined if load.is_pipelined else self.shapes.single
        options = f"{shape} {self.server.options} --seconds {seconds * TIME_FACTOR} --seed {next(self.seeds)}"
        if self.server.load_options is None:
            return options
        keys = CACHED_KEYS if load.is_cached else ALL_KEYS
        read_percent = 100 if load.operation == "GET" else 0
        return f"{options} --keys {keys} --value-size {VALUE_BYTES} --read-percent {read_percent} --check"

    def warm_up(self, load: Load) -> None:
        """Repeats the warm-up of a JVM until its JIT has settled or `JIT_SECONDS` are used up."""
        while True:
            started = time.monotonic()
            before = self.read_counters()
            options = self.format_options(load, SECONDS[load.operation][0])
            servers.run_bench(self.build, self.server, options, is_measured=False)
            seconds = time.monotonic() - started
            cpu_seconds, jit_seconds, _ = self.count_since(before)
            if jit_seconds <= SETTLED_JIT_SHARE * cpu_seconds or self.jit_seconds_left < seconds:
                return
            self.jit_seconds_left -= seconds

    def read_counters(self) -> list[float]:
        """Returns the CPU seconds of the server, those of its JIT compilers, and the bytes read from the device."""
        pids = self.server.pids
        cpu_seconds = sum(map(servers.read_cpu_seconds, pids))
        return [cpu_seconds, cassandra.read_compiler_seconds(pids), sum(map(page_cache.read_device_bytes, pids))]

    def count_since(self, before: list[float]) -> list[float]:
        return [now - then for now, then in zip(self.read_counters(), before, strict=True)]

    def measure(self, load: Load) -> Figures:
        self.warm_up(load)
        before = self.read_counters()
        report = servers.run_bench(self.build, self.server, self.format_options(load, SECONDS[load.operation][1]))
        cpu_seconds, jit_seconds, device_bytes = self.count_since(before)
        serving_share = 1 - jit_seconds / cpu_seconds
        return Figures(
            throughput=report["throughput"],
            cpu_micros=report["server"]["micros_per_request"] * serving_share,
            p99_micros=max(report[kind]["service_us"]["p99"] for kind in ("get", "put") if report[kind]),
            device_bytes=device_bytes / report["requests"],
            server_percent=report["server"]["percent"] * serving_share,
            generator_percent=report["generator"]["percent"],
            jit_percent=report["server"]["percent"] * (1 - serving_share),
            request_bytes=report["request_bytes"],
            reply_bytes=report["reply_bytes"],
        )
