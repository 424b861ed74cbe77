#!/usr/bin/env python3
"""Pipelines large values to three nodes, from `coronet bench` and from many tasks on one Rust client.

    cargo build --release -p coronet-net --example library_crowd
    perf/overload/pipelines.py [DIR]

Exits with 1 if a request ends otherwise than served or "busy", if a load has no success, or if a node takes more
memory than the sizing rule gives it. The nodes share one CPU, and the clients have another. DIR (target/release) has
coronetd, coronet and examples/library_crowd. Environment variables: PORT (16020), SIZE (4000000 bytes). Takes three
minutes.
"""

import itertools
import json
import os
import pathlib
import subprocess
import sys
import time
from collections import Counter

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from crowds import MAX_MIB, SETTINGS, SIZE
from local_nodes import Nodes, start_empty_nodes
from sizes import BUSY, list_cpus, read_peak_mib

CONNECTIONS = 16
DEPTH = 16
KEYS = 16
SECONDS = 10
CLIENTS = ["library", "bench", "bench --deadline 4s"]


def run_library(nodes: Nodes, read_percent: int, tasks: int) -> Counter[str]:
    arguments = [f"127.0.0.1:{nodes.port}", *map(str, (tasks, SIZE, KEYS, read_percent, SECONDS))]
    output = subprocess.check_output([nodes.build / "examples/library_crowd", *arguments], text=True)
    return Counter(output.splitlines())


def run_load(nodes: Nodes, client: str, read_percent: int) -> Counter[str]:
    if client == "library":
        return run_library(nodes, read_percent, CONNECTIONS * DEPTH)
    load = f"--connections {CONNECTIONS} --depth {DEPTH} --keys {KEYS} --value-size {SIZE} --seconds {SECONDS}"
    command = nodes.build_bench(f"{load} --read-percent {read_percent} {client.removeprefix('bench')}")
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout)
    served = sum(report[operation]["count"] for operation in ("get", "put") if report[operation])
    return Counter[str](report["errors"]) + Counter(served=served)


def main(build: pathlib.Path) -> bool:
    print(f"| client | reads, % | served per s | peak memory so far, of {MAX_MIB} MiB | requests |")
    print("|---" * 5 + "|")
    is_right, cpus = True, list_cpus()
    os.sched_setaffinity(0, cpus[:1])
    with start_empty_nodes(build, 3, settings=SETTINGS) as nodes:
        os.sched_setaffinity(0, cpus[1:])
        # New nodes spend most of their time on first touches of memory.
        run_library(nodes, 0, 3)
        for client, read_percent in itertools.product(CLIENTS, (0, 50, 100)):
            start = time.monotonic()
            outcomes = run_load(nodes, client, read_percent)
            rate = outcomes["served"] / (time.monotonic() - start)
            memory = max(map(read_peak_mib, nodes.pids))
            text = "; ".join(f"{kind}: {number}" for kind, number in sorted(outcomes.items()))
            print(f"| {client} | {read_percent} | {rate:.1f} | {memory} | {text} |", flush=True)
            is_right &= {"served"} <= set(outcomes) <= {"served", BUSY} and memory <= MAX_MIB
    return is_right


if __name__ == "__main__":
    sys.exit(not main(pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve()))
