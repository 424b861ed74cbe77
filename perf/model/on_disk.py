#!/usr/bin/env python3
"""Simulates loads on data far larger than memory with a cost model, and writes perf/results/on_disk.md.

    perf/model/on_disk.py COSTS.json [DIR]

COSTS.json is the output of `run.py`; DIR (target/release) has coronet. All times are virtual, so the
report does not depend on this machine. Takes about 40 CPU minutes and 16 GiB of memory.
"""

import json
import pathlib
import subprocess
import sys
from dataclasses import dataclass
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from record import record_output

RECORD_BYTES = 24 + 1024
CACHE_KIB, MEMTABLE_KIB = 256, 128
# Of keys and values, over cache and memtable. Metadata and replaced values come on top.
DATA_PER_MEMORY = 50
RATE = 1_000_000
PARTITIONS = 8192
# A slice has one of these per node, and the same share of everything else but the disk.
CONTROL_CORES = 16
ONE_NODE = (
    "--nodes 1 --control-cores 0 --data-cores 8 --keys 400000 --cache 2MiB --memtable 4MiB --disk-bandwidth 2000"
)
COLD_READ_RATE = 20_000


@dataclass
class Cluster:
    read_percent: int
    nodes: int
    data_cores: int
    disk_mb: int

    def format_options(self, divisor: int) -> str:
        cores = self.data_cores // divisor
        keys = self.nodes * cores * (CACHE_KIB + MEMTABLE_KIB) * 1024 * DATA_PER_MEMORY // RECORD_BYTES // 3
        return (
            f"--nodes {self.nodes} --data-cores {cores} --control-cores {CONTROL_CORES // divisor} --keys {keys}"
            f" --partitions {PARTITIONS // divisor} --cache {CACHE_KIB}KiB --memtable {MEMTABLE_KIB}KiB"
            f" --disk-bandwidth {self.disk_mb} --connections 1 --read-percent {self.read_percent}"
            f" --rate {RATE // divisor} --aging-millis 300 --millis {100 if divisor == 1 else 200}"
        )


CLUSTERS = [Cluster(0, 9, 64, 16_000), Cluster(90, 3, 48, 8000)]
# The first shows how optimistic a slice is; the others are smaller than those above.
SLICED_CLUSTERS = [
    Cluster(0, 9, 64, 16_000),
    Cluster(0, 9, 48, 16_000),
    Cluster(0, 6, 96, 16_000),
    Cluster(90, 3, 32, 8000),
]


def simulate(options: str) -> Any:
    command = [str(CORONET), "sim", "load", "--json", "--costs", COSTS, *options.split()]
    return json.loads(subprocess.run(command, capture_output=True, check=True).stdout)


def format_p99(window: Any, kind: str) -> str:
    return f"{window[kind]['p99'] / 1000:.2f}" if window[kind] else ""


def format_disk(window: Any) -> str:
    read, written = (window[f"disk_{kind}_bytes"] / 1e6 for kind in ("read", "written"))
    return f"{window['disk_reads']:,.0f} | {read:.0f}, {written:.0f}"


def print_reads_beside_writes() -> None:
    peak = simulate(f"{ONE_NODE} --read-percent 0 --aging-millis 1000 --millis 1000")["rate"]
    print(f"## Cold reads beside writes\n\n`coronet sim load {ONE_NODE}` has a peak of {peak:,.0f} writes/s.\n")
    print("| requests/s | reads, % | GET p99, ms | disk reads/s | MB/s read, written |\n|---|---|---|---|---|")
    for rate in (COLD_READ_RATE, COLD_READ_RATE + round(peak / 2)):
        percent = round(100 * COLD_READ_RATE / rate)
        window = simulate(f"{ONE_NODE} --rate {rate} --read-percent {percent} --aging-millis 1000 --millis 3000")
        print(f"| {window['rate']:,.0f} | {percent} | {format_p99(window, 'get')} | {format_disk(window)} |")


def print_clusters(title: str, clusters: list[Cluster], divisor: int) -> None:
    print(f"\n## {title}\n\nThe first row is `coronet sim load {clusters[0].format_options(divisor)}`.\n")
    print(
        "| reads, % | nodes x (data + control cores) | requests/s | failed | in flight | GET p99, ms | PUT p99, ms"
        " | busiest data, control core | per node: disk reads/s | MB/s read, written | MB/s from peers |"
    )
    print("|---" * 11 + "|")
    for cluster in clusters:
        window = simulate(cluster.format_options(divisor))
        print(
            f"| {cluster.read_percent} | {cluster.nodes} x ({cluster.data_cores} + {CONTROL_CORES})"
            f" | {window['rate']:,.0f} | {window['failed']} | {window['in_flight']}"
            f" | {format_p99(window, 'get')} | {format_p99(window, 'put')}"
            f" | {window['data_core']:.0%}, {window['control_core']:.0%}"
            f" | {format_disk(window)} | {window['peer_bytes'] / 1e6:.0f} |"
        )


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    COSTS = sys.argv[1]
    CORONET = pathlib.Path(sys.argv[2] if sys.argv[2:] else "target/release", "coronet").resolve()
    with record_output("on_disk"):
        print(f"# Data on disk, simulated\n\n- `perf/model/on_disk.py {COSTS}`")
        print("- Uniform keys with 1 KiB, N = 3 in three racks, R = W = 2, sloppy quorums, durable writes, seed 1\n")
        print_reads_beside_writes()
        print_clusters("Clusters", CLUSTERS, 1)
        print_clusters(f"Clusters of which 1/{CONTROL_CORES} is simulated", SLICED_CLUSTERS, CONTROL_CORES)
