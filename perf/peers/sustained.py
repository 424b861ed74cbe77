"""Overwrites and reads in the steady state, on data of 20 times the cache: one node beside Kvrocks."""

import contextlib
import itertools
import os
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import install
import page_cache
import servers
from report import Comparison, Part, Rates

CACHE_MIB = int(os.environ.get("CACHE_MIB", 6))
KEY_BYTES = 24
VALUE_BYTES = 1024
KEYS = 20 * (CACHE_MIB << 20) // VALUE_BYTES
# Both stores shrink their trees alike.
MEMTABLE_MIB = min(max(CACHE_MIB // 2, 1), 64)
POLICY = f"bounded(level1={12 * MEMTABLE_MIB}MiB,table={MEMTABLE_MIB}MiB)"
KVROCKS_OPTIONS = (
    f"--rocksdb.block_cache_size {CACHE_MIB} --rocksdb.block_size 4096 --rocksdb.compression no"
    f" --rocksdb.write_buffer_size {MEMTABLE_MIB} --rocksdb.target_file_size_base {2 * MEMTABLE_MIB}"
    f" --rocksdb.max_bytes_for_level_base {4 * MEMTABLE_MIB << 20}"
)
# Kvrocks has its block cache; it cannot bypass the page cache, which is therefore kept nearly empty.
KVROCKS_PAGE_CACHE_BYTES = 1 << 20
SHAPE = "--connections 24 --depth 8"
READ_SECONDS = 8
EXIT_UNSETTLED = 8
# A store that only postpones its compactions has a constant write amplification, too, and `bench` sees no tree of a
# peer. So the overwrites are repeated until the data files change by at most this share of what was written.
MAX_GROWTH = 0.25
MAX_ATTEMPTS = 3

# A repeated seed would repeat the keys, which a cache may still hold.
seeds = itertools.count(1)


@dataclass(frozen=True)
class Store:
    name: str
    start: Callable[[servers.Server], None]
    # For a server without direct reads: the bytes of its data files that it may cache.
    page_cache_bytes: int | None = None


@dataclass(frozen=True)
class Turn:
    # Per CPU second.
    writes: float
    reads: float
    write_amplification: float
    space_amplification: float


def start_coronet(server: servers.Server, build: Path) -> None:
    settings = {"CORONET_MEMORY_BLOCK_CACHE": f"{CACHE_MIB}MiB", "CORONET_MEMORY_MEMTABLE": f"{MEMTABLE_MIB}MiB"}
    servers.start_coronet(server, build, 1, settings)
    command = ["--addr", servers.ADDRESS, "keyspace", "set", "default", "--compaction", POLICY]
    subprocess.run([build / "coronet", *command], check=True, stdout=subprocess.DEVNULL)


def measure_space(server: servers.Server) -> float:
    """SSTables per byte of live keys and values."""
    total = 0
    for path in Path(str(server.directory)).rglob("*.sst"):
        # A compaction may have deleted the file.
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_size
    return total / (KEYS * (KEY_BYTES + VALUE_BYTES))


@contextlib.contextmanager
def sample_space(server: servers.Server) -> Iterator[list[tuple[float, float]]]:
    """Yields a list that collects the time and the space of each second."""
    samples: list[tuple[float, float]] = []
    is_over = threading.Event()

    def watch() -> None:
        os.sched_setaffinity(0, {int(servers.LOAD_CPU)})
        while not is_over.wait(1):
            samples.append((time.monotonic(), measure_space(server)))

    watcher = threading.Thread(target=watch)
    watcher.start()
    try:
        yield samples
    finally:
        is_over.set()
        watcher.join()


def run_load(build: Path, server: servers.Server, options: str) -> Any:
    common = f"{SHAPE} {server.options} --keys {KEYS} --value-size {VALUE_BYTES} --seed {next(seeds)} --check"
    return servers.run_bench(build, server, f"{common} {options}", good_exits=(0, EXIT_UNSETTLED))


def overwrite_until_steady(build: Path, server: servers.Server) -> tuple[Any, float]:
    """Returns the report and the mean space amplification."""
    for _ in range(MAX_ATTEMPTS):
        with sample_space(server) as samples:
            report = run_load(build, server, "--read-percent 0 --steady --settle-limit 3m")
        spaces = [space for at, space in samples if at > samples[-1][0] - report["seconds"]]
        measured = report["amplification"]
        if measured["write"] and abs(spaces[-1] - spaces[0]) <= MAX_GROWTH * measured["turnover"]:
            return report, statistics.mean(spaces)
    sys.exit(f"FAILED: the overwrites have not settled in {MAX_ATTEMPTS} attempts: measure on an idle machine")


def measure_turn(build: Path, store: Store) -> Turn:
    with servers.Server() as server, contextlib.ExitStack() as limits:
        store.start(server)
        if store.page_cache_bytes:
            limits.enter_context(page_cache.limit(server.pids, ".sst", store.page_cache_bytes))
        writes, space = overwrite_until_steady(build, server)
        server.wait_until_idle()
        reads = run_load(build, server, f"--read-percent 100 --warmup 2 --seconds {READ_SECONDS}")
    write_rate, read_rate = (1e6 / report["server"]["micros_per_request"] for report in (writes, reads))
    turn = Turn(write_rate, read_rate, writes["amplification"]["kernel_write"], space)
    print(f"{store.name}: {turn}", file=sys.stderr)
    return turn


def describe_amplification(turns: list[Turn]) -> str:
    write = statistics.median(turn.write_amplification for turn in turns)
    return f"{write:.1f} and {statistics.median(turn.space_amplification for turn in turns):.1f}"


def compare(build: Path, rounds: int) -> Part:
    program = install.install_conda("kvrocks") / "bin/kvrocks"
    name = f"Kvrocks {install.CONDA_VERSIONS['kvrocks']}"
    coronet = Store("Coronet", partial(start_coronet, build=build))
    peer = Store(name, partial(servers.start_resp, program=program, options=KVROCKS_OPTIONS), KVROCKS_PAGE_CACHE_BYTES)
    pairs = [(measure_turn(build, coronet), measure_turn(build, peer)) for _ in range(rounds)]
    ours, theirs = map(list, zip(*pairs, strict=True))
    writes = [Rates([turn.writes for turn in turns]) for turns in (ours, theirs)]
    reads = [Rates([turn.reads for turn in turns]) for turns in (ours, theirs)]
    comparisons = [
        Comparison("one node, on disk: overwrite", writes[0], name, writes[1]),
        Comparison("one node, on disk: read", reads[0], name, reads[1]),
    ]
    facts = [
        f"On disk: {KEYS:,} uniform keys with 1 KiB, a cache of {CACHE_MIB} MiB and memtables of {MEMTABLE_MIB} MiB."
        f" The stores take turns, with `{SHAPE}`. The overwrites are `coronet bench --steady`, repeated until the"
        " SSTables have a steady size. Only Coronet syncs a write before the reply, and reads the version that it"
        " replaces.",
        f"Coronet has `{POLICY}`. Kvrocks has `{KVROCKS_OPTIONS}`, and its SSTables are evicted from the page cache.",
        f"Write and space amplification of these overwrites are {describe_amplification(ours)} for Coronet, and"
        f" {describe_amplification(theirs)} for Kvrocks.",
    ]
    return Part(comparisons, facts)
