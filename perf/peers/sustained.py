"""The mode `sustained`: overwrites, a mix and reads in the steady state, on data of 20 times the cache."""

import contextlib
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import cassandra
import install
import machine
import page_cache
import servers
import stores
from loads import SETTLED_JIT_SHARE, TIME_FACTOR, VALUE_BYTES, Runner
from report import CORONET, format_table
from tables import UNSETTLED, format_millis

CACHE_MIB = int(os.environ.get("CACHE_MIB", 6))
SETTLE_LIMIT = os.environ.get("SETTLE_LIMIT", "3m")
KEYS = 20 * (CACHE_MIB << 20) // VALUE_BYTES
KEY_BYTES = 24
# All stores shrink their trees alike. With a cache of 128 MiB, Coronet has its default sizes.
MEMTABLE_MIB = min(max(CACHE_MIB // 2, 1), 64)
POLICY = f"bounded(level1={12 * MEMTABLE_MIB}MiB,table={MEMTABLE_MIB}MiB)"
VALUES_APART = "--blob-threshold 512"
KVROCKS_OPTIONS = (
    f"--rocksdb.block_cache_size {CACHE_MIB} --rocksdb.block_size 4096 --rocksdb.compression no"
    f" --rocksdb.write_buffer_size {MEMTABLE_MIB} --rocksdb.target_file_size_base {2 * MEMTABLE_MIB}"
    f" --rocksdb.max_bytes_for_level_base {4 * MEMTABLE_MIB << 20}"
)
# By name, the percentage of reads. Reads come last, so that the others find the backlog of writes.
LOADS = {"overwrites": 0, "half reads": 50, "reads": 100}
SHAPE = "--connections 24 --depth 8"
SECONDS = 10 * TIME_FACTOR
EXIT_UNSETTLED = 8
# A store that only postpones its compactions has a constant write amplification, too, and `bench` sees no tree of a
# peer. So the overwrites are repeated until the data files change by at most this share of what was written.
MAX_GROWTH = 0.25
MAX_ATTEMPTS = 3


@dataclass(frozen=True)
class Store:
    name: str
    nodes: int
    start: Callable[[servers.Server], None]
    # The suffixes of its data files.
    suffixes: tuple[str, ...]
    # For a server without direct reads: the bytes of its data files that a node may cache.
    page_cache_bytes: int | None = None


@dataclass(frozen=True)
class Figures:
    peak: float
    # Without the JIT compilers.
    per_cpu_second: float
    jit_share: float
    # Of the slower operation, in an open loop at half of the peak.
    p99_micros: float
    warnings: list[str]


@dataclass(frozen=True)
class Result:
    store: Store
    loads: dict[str, Figures]
    amplification: dict[str, Any]
    space: float


def start_coronet(server: servers.Server, build: Path, nodes: int, options: str) -> None:
    settings = {"CORONET_MEMORY_BLOCK_CACHE": f"{CACHE_MIB}MiB", "CORONET_MEMORY_MEMTABLE": f"{MEMTABLE_MIB}MiB"}
    servers.start_coronet(server, build, nodes, settings)
    command = ["--addr", servers.ADDRESS, "keyspace", "set", "default", "--compaction", POLICY, *options.split()]
    subprocess.run([build / "coronet", *command], check=True, stdout=subprocess.DEVNULL)


def measure_space(server: servers.Server, store: Store) -> float:
    """Data files per byte of live keys and values."""
    total = 0
    for path in Path(str(server.directory)).rglob("*"):
        # A compaction may have deleted the file.
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_size if path.name.endswith(store.suffixes) else 0
    return total / (store.nodes * KEYS * (KEY_BYTES + VALUE_BYTES))


@contextlib.contextmanager
def sample_each_second(read: Callable[[], tuple[float, float]]) -> Iterator[list[tuple[float, float, float]]]:
    """Yields a list that collects the time and the results of `read`."""
    samples: list[tuple[float, float, float]] = []
    is_over = threading.Event()

    def watch() -> None:
        os.sched_setaffinity(0, {int(servers.LOAD_CPU)})
        while not is_over.wait(1):
            samples.append((time.monotonic(), *read()))

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield samples
    finally:
        is_over.set()
        watcher.join()


def measure_store(build: Path, store: Store) -> Result:
    loads = {}
    with servers.Server() as server, contextlib.ExitStack() as limits:
        store.start(server)
        if store.page_cache_bytes:
            limits.enter_context(page_cache.limit(server.pids, store.suffixes[0], store.page_cache_bytes))

        def read_state() -> tuple[float, float]:
            return cassandra.read_compiler_seconds(server.pids), measure_space(server, store)

        def run(options: str) -> Any:
            common = f"{SHAPE} {server.options} --keys {KEYS} --value-size {VALUE_BYTES} --seed {next(Runner.seeds)}"
            return servers.run_bench(build, server, f"{common} --check {options}", good_exits=(0, EXIT_UNSETTLED))

        def run_sampled(options: str) -> tuple[Any, float, list[float]]:
            """Returns the report, the JIT's share of the CPU time, and the space in each second."""
            with sample_each_second(read_state) as samples:
                report = run(options)
            window = (it for it in samples if it[0] > samples[-1][0] - report["seconds"])
            times, jit, spaces = zip(*window, strict=True)
            return report, 100 * (jit[-1] - jit[0]) / (times[-1] - times[0]) / report["server"]["percent"], [*spaces]

        def run_until_steady() -> tuple[Any, float, list[float]]:
            for _ in range(MAX_ATTEMPTS):
                report, jit_share, spaces = run_sampled(f"--read-percent 0 --steady --settle-limit {SETTLE_LIMIT}")
                measured = report["amplification"]
                if measured["write"] and abs(spaces[-1] - spaces[0]) > MAX_GROWTH * measured["turnover"]:
                    measured.update(write=None, unsettled="the size of its data files still changes")
                if measured["write"]:
                    break
                print(f"  not settled: {measured['unsettled']}", file=sys.stderr)
            return report, jit_share, spaces

        for name, read_percent in LOADS.items():
            print(f"{store.name} on {store.nodes}: {name}", file=sys.stderr)
            timed = f"--read-percent {read_percent} --warmup {SECONDS / 4} --seconds {SECONDS}"
            if read_percent == 100:
                server.wait_until_idle()
            peak, jit_share, spaces = run_sampled(timed) if read_percent else run_until_steady()
            if not read_percent:
                amplification, space = peak["amplification"], sum(spaces) / len(spaces)
            paced = run(f"{timed} --rate {peak['throughput'] / 2:.0f}")
            loads[name] = Figures(
                peak=peak["throughput"],
                per_cpu_second=1e6 / (peak["server"]["micros_per_request"] * (1 - jit_share)),
                jit_share=jit_share,
                p99_micros=max(paced[kind]["response_us"]["p99"] for kind in ("get", "put") if paced[kind]),
                warnings=peak["warnings"] + paced["warnings"],
            )
            print(f"  {loads[name]}", file=sys.stderr)
    return Result(store, loads, amplification, space)


def format_loads(results: list[Result]) -> str:
    rows = []
    for load in LOADS:
        for result in results:
            figures = result.loads[load]
            mark = UNSETTLED if figures.jit_share > SETTLED_JIT_SHARE else ""
            ratio = results[0].loads[load].per_cpu_second / figures.per_cpu_second
            cells = [f"{figures.per_cpu_second:,.0f}{mark}", f"{ratio:.2f}", f"{figures.peak:,.0f}/s"]
            rows.append([load, result.store.name, *cells, format_millis(figures.p99_micros)])
    heads = ["load", "store", "requests per CPU second", "Coronet / this", "peak", "p99 at half of its peak"]
    return str(format_table(heads, rows))


def format_amplification(results: list[Result]) -> str:
    rows = []
    for result in results:
        measured = result.amplification
        write = f"{measured['kernel_write']:.1f}" if measured["write"] else f"not settled: {measured['unsettled']}"
        counted = f"{measured['write']['total']:.1f}" if measured["write"] and measured["record_size"] else ""
        window = f"{measured['seconds']:.0f} s, {measured['turnover']:.1f} times the data"
        rows.append([result.store.name, write, counted, f"{result.space:.2f}", window])
    heads = ["overwrites", "write amplification, by the kernel", "by the nodes", "space amplification", "window"]
    return str(format_table(heads, rows))


def compare(mode: str, build: Path) -> str:
    """Returns the report."""
    kvrocks = install.install_conda("kvrocks") / "bin/kvrocks"
    start_kvrocks = partial(stores.start_resp, program=kvrocks, options=KVROCKS_OPTIONS)

    def plan_coronet(nodes: int, name: str = CORONET, options: str = "") -> Store:
        start = partial(start_coronet, build=build, nodes=nodes, options=options)
        return Store(name, nodes, start, (".sst", ".blob"))

    groups = {
        "One node": [
            plan_coronet(1),
            Store("Kvrocks", 1, start_kvrocks, (".sst",), stores.KVROCKS_PAGE_CACHE_BYTES),
            plan_coronet(1, f"{CORONET}, values apart", VALUES_APART),
        ],
    }
    facts = [
        f"{machine.processor()}; load average before the run: {os.getloadavg()[0]:.1f}",
        f"{machine.output(build / 'coronetd', '--version')}; {machine.build()}",
        f"`perf/peers/run.py {mode}`: {KEYS:,} uniform keys with 1 KiB; each node has all of them, a cache of"
        f" {CACHE_MIB} MiB and memtables of {MEMTABLE_MIB} MiB. Every value read is verified.",
        "The overwrites are `coronet bench --steady`, repeated until the data files have a steady size; every other"
        f" figure is one run of {SECONDS:g} s after them. The peak is that of a closed loop with 192 requests in"
        " flight. The p99 is that of an open loop.",
        f"All nodes of a store share CPU {servers.SERVER_CPU}. CPU time is that of the processes, without the JIT"
        f" compilers and the kernel's writeback;{UNSETTLED} marks a figure for which the JIT had not settled.",
        f"Coronet: `{POLICY}`, strict R = W = 2 on three nodes; values apart: `{VALUES_APART}`. Only Coronet syncs a"
        " write before the reply.",
        f"Kvrocks {install.CONDA_VERSIONS['kvrocks']}: its defaults and `{KVROCKS_OPTIONS}`.",
        "The peers cannot read past the page cache, so their data files are evicted from it: Kvrocks keeps 1 MiB"
        " beside its block cache on average.",
    ]
    if mode == "sustained":
        # Cassandra flushes a memtable at a third of this space.
        peer = cassandra.Cassandra({"memtable_offheap_space": f"{3 * MEMTABLE_MIB}MiB"})
        store = Store("Cassandra", 3, lambda it: peer.start(it, "periodic"), ("-Data.db", ".db"), CACHE_MIB << 20)
        groups["Three nodes"] = [plan_coronet(3), store]
        facts.append(f"Cassandra: N = 3, QUORUM, a `periodic` commit log; {CACHE_MIB} MiB and indexes stay cached.")
        facts += peer.describe()
    parts = ["# Sustained loads on data of 20 times the cache"]
    for title, group in groups.items():
        results = [measure_store(build, store) for store in group]
        parts += [f"## {title}", format_loads(results), format_amplification(results)]
        for result in results:
            for load, figures in result.loads.items():
                parts += [f"Warning for {result.store.name}, {load}: {warning}." for warning in figures.warnings]
    return "\n\n".join([*parts, "## Setup", "\n".join(f"- {fact}" for fact in facts)])
