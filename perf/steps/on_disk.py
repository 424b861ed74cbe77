#!/usr/bin/env python3
"""Divides the CPU time of requests on data of 20 times the cache among their steps, and records a table.

    perf/steps/on_disk.py [DIR]

Has the needs and settings of `run.py`, and the tree of `perf/peers/run.py kvrocks`. Takes about three minutes.
"""

import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import start_empty_nodes
from record import record_output
from run import print_columns, profile_load

SETTINGS = {"CORONET_MEMORY_BLOCK_CACHE": "6MiB", "CORONET_MEMORY_MEMTABLE": "3MiB"}
POLICY = "--compaction bounded(level1=36MiB,table=3MiB)"
SHAPE = "--keys 122880 --connections 24 --depth 8 --pin 1"
TREES = {"": POLICY, ", values apart": f"{POLICY} --blob-threshold 512"}
# Options, seconds of warm-up, seconds of measurement. Reads warm up until the compactions have ended.
LOADS = {"overwrite": (f"{SHAPE} --read-percent 0", 20, 20), "GET": (f"{SHAPE} --read-percent 100", 10, 5)}


def main(build: pathlib.Path) -> None:
    columns: dict[str, dict[str, float]] = {}
    for tree, options in TREES.items():
        with start_empty_nodes(build, 1, settings=SETTINGS) as node:
            node.run_command(f"keyspace set default {options}")
            node.run_bench(f"{SHAPE} --load-only")
            columns |= {name + tree: profile_load(node, load) for name, load in LOADS.items()}
    print("CPU time of one node per request in microseconds, with uniform keys and values of 1 KiB.\n")
    print_columns(columns)


if __name__ == "__main__":
    with record_output("steps_on_disk", "The cost of a request on disk by step", "perf/steps/on_disk.py"):
        main(pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve())
