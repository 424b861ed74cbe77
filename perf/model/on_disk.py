#!/usr/bin/env python3
"""Simulates loads on data far larger than memory with a cost model, and writes perf/results/on_disk.md.

    perf/model/on_disk.py COSTS.json [DIR] [--cluster NODESxDATA+CONTROL]... [--slice DIVISOR]

COSTS.json is the output of `run.py`; DIR (target/release) has coronet and coronet-sim. All times are virtual, so
the report does not depend on this machine. Takes about 20 minutes on two cores and 16 GiB of memory. To look for a
cluster, try slices first: they have a part of its cores, keys and requests, and its whole disk.
"""

import argparse
import itertools
import json
import pathlib
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
import machine
from record import record_output

RECORD_BYTES = 24 + 1024
REPLICAS = 3
# A scale model. With 800 memtables, like 200 GiB, the run would end long before its first join, and write less.
MEMTABLE_KIB = 128
DATA_KIB = 200 * MEMTABLE_KIB
# The sizing rule, for a tree that holds half as much again before a join.
CACHE_KIB = round(0.023 * 1.5 * DATA_KIB)
RATE = 1_000_000
PARTITIONS = 4096
DISK_MB = 32_000
SEEDS = (1, 2)
# For a p99 of about 2 and 10 ms.
CLUSTERS = ["3x96+16", "3x40+8"]


@dataclass
class Cluster:
    nodes: int
    data_cores: int
    control_cores: int

    def __str__(self) -> str:
        return f"{self.nodes} x ({self.data_cores} + {self.control_cores})"

    def format_options(self, divisor: int) -> str:
        cores = self.data_cores // divisor
        keys = self.nodes * cores * DATA_KIB * 1024 // RECORD_BYTES // REPLICAS
        return (
            f"--nodes {self.nodes} --data-cores {cores} --control-cores {self.control_cores // divisor} --keys {keys}"
            f" --partitions {PARTITIONS} --cache {CACHE_KIB}KiB --memtable {MEMTABLE_KIB}KiB"
            f" --disk-bandwidth {DISK_MB} --connections 1 --read-percent 0"
            f" --rate {RATE // divisor} --aging-millis 400 --millis 200"
        )


def parse_cluster(text: str) -> Cluster:
    return Cluster(*map(int, re.split("[x+]", text)))


def simulate(options: str) -> Any:
    command = [str(args.build.resolve() / "coronet"), "sim", "load", "--json", "--costs", args.costs, *options.split()]
    return json.loads(subprocess.run(command, capture_output=True, check=True).stdout)


def format_p99(window: Any, kind: str) -> str:
    return f"{window[kind]['p99'] / 1000:.2f}" if window[kind] else ""


def format_disk(window: Any) -> str:
    read, written = (window[f"disk_{kind}_bytes"] / 1e6 for kind in ("read", "written"))
    return f"{window['disk_reads']:,.0f} | {read:.0f}, {written:.0f}"


def print_clusters(clusters: list[Cluster], divisor: int) -> None:
    title = "A million writes per second" + (f", of which 1/{divisor} is simulated" if divisor > 1 else "")
    print(f"## {title}\n\nThe first row is `coronet sim load {clusters[0].format_options(divisor)}`.\n")
    print(
        "| nodes x (data + control cores) | seed | writes/s | failed | in flight | p99, ms | CPU time, µs"
        " | busiest data, control core | per node: disk reads/s | MB/s read, written | MB/s from peers |"
    )
    print("|---" * 11 + "|")
    runs = list(itertools.product(clusters, SEEDS))
    with ThreadPoolExecutor(len(SEEDS)) as pool:
        windows = list(pool.map(simulate, [f"{it.format_options(divisor)} --seed {seed}" for it, seed in runs]))
    for (cluster, seed), window in zip(runs, windows, strict=True):
        print(
            f"| {cluster} | {seed} | {window['rate']:,.0f} | {window['failed']} | {window['in_flight']}"
            f" | {format_p99(window, 'put')} | {window['micros_per_request']:.0f}"
            f" | {window['data_core']:.0%}, {window['control_core']:.0%}"
            f" | {format_disk(window)} | {window['peer_bytes'] / 1e6:.0f} |"
        )
    print("\nOne write of the first row, over all nodes:\n\n| unit of work | count | µs |\n|---|---|---|")
    for unit, work in sorted(windows[0]["work"].items(), key=lambda item: -item[1]["micros"]):
        print(f"| `{unit}` | {work['count']:.2f} | {work['micros']:.1f} |")
    print()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("costs")
    parser.add_argument("build", type=pathlib.Path, nargs="?", default="target/release")
    parser.add_argument("--cluster", type=parse_cluster, action="append")
    parser.add_argument("--slice", type=int, default=1)
    args = parser.parse_args()
    with record_output("on_disk"):
        print(f"# Data on disk, simulated\n\n- {machine.build()}\n- `perf/model/on_disk.py {args.costs}`")
        print("- Uniform keys with 1 KiB, N = 3 in three racks, R = W = 2, sloppy quorums, durable writes\n")
        print_clusters(args.cluster or [parse_cluster(text) for text in CLUSTERS], args.slice)
