#!/usr/bin/env python3
"""Compares the default tree with one that keeps values apart, and writes perf/results/values_apart.md.

    perf/values_apart/run.py [DIR]

DIR (target/release) has coronetd and coronet. Environment variable: PORT (16020). Takes about eight minutes.
"""

import json
import pathlib
import re
import statistics
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import Nodes, start_empty_nodes
from record import record_output

KEYS = 150_000
RECORD_BYTES = 24 + 1024
SETTINGS = {"CORONET_MEMORY_BLOCK_CACHE": "4MiB", "CORONET_WRITE_WAL_SEGMENT": "8MiB"}
# A small memtable is flushed at half of its limit. In a smaller model, an SSTable would have too few values
# to reach its limit of blob files.
TREE = "--memtable 1MiB --compaction bounded(level1=6MiB,table=512KiB)"
THRESHOLDS = {"default": "16KiB", "values apart": "512"}
# Below the rate from which compactions are postponed.
RATE = 6000
SLICES = 20
READ_PERCENTS = (90, 50, 0)


def count_written_bytes(node: Nodes) -> int:
    text = pathlib.Path(f"/proc/{node.pids[0]}/io").read_text()
    return sum(map(int, re.findall(r"^write_bytes: (\d+)", text, re.MULTILINE)))


def read_settled_size(node: Nodes) -> int:
    """Waits for compactions, which a model slows: it syncs 128 times as many files."""
    while (stats := json.loads(node.run_command("stats --json").stdout))["engine.compaction_debt_bytes"]:
        time.sleep(0.05)
    return int(stats["keyspace.0.table_bytes"])


def run_load(node: Nodes, options: str) -> float:
    """Returns the CPU time per request."""
    report = json.loads(node.run_bench(f"--keys {KEYS} --connections 12 --depth 16 {options}").stdout)
    if report["errors"]:
        sys.exit(f"requests have failed: {report['errors']}")
    return float(report["server"]["micros_per_request"])


def overwrite(node: Nodes, first_seed: int) -> list[int]:
    """Writes as many values as there are keys. Returns the sizes of the tree on the way."""
    sizes = []
    options = f"--read-percent 0 --durability buffered --rate {RATE} --requests {KEYS // SLICES}"
    for seed in range(first_seed, first_seed + SLICES):
        run_load(node, f"{options} --seed {seed}")
        sizes.append(read_settled_size(node))
    return sizes


def measure_tree(build: pathlib.Path, threshold: str) -> list[str]:
    data_bytes = KEYS * RECORD_BYTES
    with start_empty_nodes(build, 1, settings=SETTINGS) as node:
        node.run_command(f"keyspace set default {TREE} --blob-threshold {threshold}")
        node.run_bench(f"--keys {KEYS} --load-only --durability buffered --timeout 60")
        overwrite(node, 1)
        before = count_written_bytes(node)
        sizes = overwrite(node, 1 + SLICES)
        written = count_written_bytes(node) - before
        costs = [run_load(node, f"--read-percent {it} --seconds 8 --seed {1000 + it}") for it in READ_PERCENTS]
    space = f"{statistics.mean(sizes) / data_bytes:.2f}, {max(sizes) / data_bytes:.2f}"
    return [f"{written / data_bytes:.1f}", space, *(f"{micros:.0f}" for micros in costs)]


def main(build: pathlib.Path) -> None:
    print(f"{KEYS:,} uniform keys with 1 KiB, 37 times the cache: a model of 20 GiB at a scale of 1/128.")
    print(f"Amplifications are those of the second pass of {RATE:,} overwrites per second, with pauses for")
    print("compactions, per byte of keys and values; writes by the kernel's count.")
    print("The CPU time is that of one closed loop of 8 s each.\n")
    loads = " | ".join(f"µs per request, {percent} % reads" for percent in READ_PERCENTS)
    print(f"| | write amplification | space: mean, peak | {loads} |\n{'|---' * 6}|")
    for name, threshold in THRESHOLDS.items():
        print(f"| {name} |", " | ".join(measure_tree(build, threshold)), "|")


if __name__ == "__main__":
    with record_output("values_apart", "Values in SSTables, and apart", "perf/values_apart/run.py"):
        main(pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve())
