#!/usr/bin/env python3
"""Compares builds on data of 20 times the cache, at a rate that compactions keep up with; writes perf/results/paced.md.

    perf/paced/run.py DIR... [--value-size BYTES]

Each DIR has coronetd and coronet. The builds take turns, in bursts of 192 requests at a time. Environment variable:
PORT (16020). Takes about 90 seconds per build.
"""

import argparse
import contextlib
import os
import pathlib
import re
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import PORT, Nodes, start_empty_nodes
from record import record_output

DATA_BYTES = 100 << 20
# What a key takes beside its value, roughly.
OVERHEAD_BYTES = 100
BURSTS_PER_PASS = 64
SETTINGS = {"CORONET_MEMORY_BLOCK_CACHE": "5MiB", "CORONET_MEMORY_MEMTABLE": "2MiB", "CORONET_PARTITIONS": "64"}
POLICY = "bounded(level1=6MiB,table=8MiB)"
PAUSE_SECONDS = 0.25
QUIET_SECONDS = 2
QUIET_KIB = 256

type Usage = tuple[float, float]


def read_usage(nodes: Nodes) -> Usage:
    """CPU time in µs, and KiB written."""
    ticks = written = 0
    for process in (pathlib.Path("/proc", pid) for pid in nodes.pids):
        ticks += sum(map(int, (process / "stat").read_text().rpartition(")")[2].split()[11:13]))
        written += int(re.findall(r"^write_bytes: (\d+)", (process / "io").read_text(), re.MULTILINE)[0])
    return ticks * 1e6 / os.sysconf("SC_CLK_TCK"), written / 1024


def wait_for_compactions(clusters: list[Nodes]) -> list[Usage]:
    after = [read_usage(nodes) for nodes in clusters]
    while True:
        time.sleep(QUIET_SECONDS)
        before, after = after, [read_usage(nodes) for nodes in clusters]
        if all(new[1] - old[1] < QUIET_KIB for old, new in zip(before, after, strict=True)):
            return after


def measure(clusters: list[Nodes], load: str, burst: int, seeds: range) -> list[Usage]:
    """Per request and over all nodes, with the compactions that follow."""
    before = wait_for_compactions(clusters)
    for seed in seeds:
        for nodes in clusters:
            nodes.run_bench(f"{load} --requests {burst} --seed {seed}")
        time.sleep(PAUSE_SECONDS)
    requests = burst * len(seeds)
    pairs = zip(before, wait_for_compactions(clusters), strict=True)
    return [((new[0] - old[0]) / requests, (new[1] - old[1]) / requests) for old, new in pairs]


def compare_builds(builds: list[pathlib.Path], value_bytes: int) -> None:
    keys = DATA_BYTES // (value_bytes + OVERHEAD_BYTES)
    load, burst = f"--keys {keys} --value-size {value_bytes}", keys // BURSTS_PER_PASS
    with contextlib.ExitStack() as stack:
        clusters = [
            stack.enter_context(start_empty_nodes(build.resolve(), 3, settings=SETTINGS, port=int(PORT) + 40 * n))
            for n, build in enumerate(builds)
        ]
        for nodes in clusters:
            nodes.run_command(f"keyspace set default --compaction {POLICY}")
            nodes.run_bench(f"{load} --load-only --w all --timeout 60")
        measure(clusters, f"{load} --read-percent 0", burst, range(1000, 1000 + BURSTS_PER_PASS // 2))
        writes = measure(clusters, f"{load} --read-percent 0", burst, range(3 * BURSTS_PER_PASS // 2))
        reads = measure(clusters, f"{load} --read-percent 100", 4 * burst, range(BURSTS_PER_PASS // 4))
    print(f"{keys:,} uniform keys with {value_bytes} bytes on three nodes; per quorum request, over all nodes.\n")
    print("| build | overwrite, µs of CPU time | KiB written | GET, µs of CPU time |\n|---|---|---|---|")
    for build, write, read in zip(builds, writes, reads, strict=True):
        print(f"| {build.name} | {write[0]:.0f} | {write[1]:.1f} | {read[0]:.1f} |")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("builds", type=pathlib.Path, nargs="+")
    parser.add_argument("--value-size", type=int, default=1024)
    args = parser.parse_args()
    title, command = "Replicated requests on disk, below the peak", f"perf/paced/run.py --value-size {args.value_size}"
    with record_output("paced", title, command):
        compare_builds(args.builds, args.value_size)
