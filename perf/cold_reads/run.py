#!/usr/bin/env python3
"""Counts the bytes that three nodes read from their disks per request, and writes perf/results/cold_reads.md.

    perf/cold_reads/run.py [DIR]

DIR (target/release) has coronetd and coronet. Environment variable: PORT (16020). Takes about two minutes.
"""

import json
import pathlib
import re
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import Nodes, start_empty_nodes
from record import record_output

KEYS = 100_000
REQUESTS = 20_000
SETTINGS = {"CORONET_MEMORY_BLOCK_CACHE": "5MiB", "CORONET_MEMORY_MEMTABLE": "3MiB"}
LOADS = {
    "GET, R = 1": "--read-percent 100 --r 1",
    "GET, R = 2": "--read-percent 100 --r 2",
    "GET, R = 3": "--read-percent 100 --r 3",
}
QUIET_SECONDS = 2


def count_read_bytes(nodes: Nodes) -> int:
    texts = (pathlib.Path(f"/proc/{pid}/io").read_text() for pid in nodes.pids)
    return sum(int(count) for text in texts for count in re.findall(r"^read_bytes: (\d+)", text, re.MULTILINE))


def wait_for_compactions(nodes: Nodes) -> None:
    previous = None
    while (current := count_read_bytes(nodes)) != previous:
        previous = current
        time.sleep(QUIET_SECONDS)


def measure_load(nodes: Nodes, options: str) -> float:
    """Returns KB per request, after a run that fills the caches."""
    load = f"{options} --keys {KEYS} --connections 12 --depth 2 --requests {REQUESTS}"
    nodes.run_bench(load)
    before = count_read_bytes(nodes)
    report = json.loads(nodes.run_bench(load).stdout)
    if report["errors"]:
        sys.exit(f"requests have failed: {report['errors']}")
    return (count_read_bytes(nodes) - before) / REQUESTS / 1000


def main(build: pathlib.Path) -> None:
    print(f"{KEYS:,} uniform keys with 1 KiB, 20 times the cache of each of three nodes; the kernel's count.\n")
    print("| request | KB read from all disks |\n|---|---|")
    with start_empty_nodes(build, 3, settings=SETTINGS) as nodes:
        nodes.run_bench(f"--keys {KEYS} --load-only --w all --durability buffered --timeout 60")
        wait_for_compactions(nodes)
        for name, options in LOADS.items():
            print(f"| {name} | {measure_load(nodes, options):.1f} |")


if __name__ == "__main__":
    with record_output("cold_reads", "Bytes read per GET of a key on disk", "perf/cold_reads/run.py"):
        main(pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve())
