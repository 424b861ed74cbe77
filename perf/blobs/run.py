#!/usr/bin/env python3
"""Measures by value size what blob files save on writes and cost on cold reads, and records a table.

    perf/blobs/run.py [DIR]            DIR (target/dist) has coronetd and coronet; takes about 5 minutes

The tree is scaled down, so that 256 MiB of values fill three levels and the cache holds 1/16 of them.
Environment variable: PORT (16020).
"""

import json
import pathlib
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import start_empty_nodes
from record import record_output

DATA_BYTES = 256 << 20
VALUE_KIB = (2, 4, 8, 16, 64)
TREE = "--memtable 2MiB --compaction leveled(level1=4MiB,table=2MiB)"
READS = 20_000


def read_counters(node):
    """Waits until compactions have ended."""
    while (counters := json.loads(node.run_command("stats --json").stdout))["engine.compaction_debt_bytes"]:
        time.sleep(0.1)
    return counters


def measure_requests(node, shape, count, options):
    """Returns the growth of each counter per request, with the compactions that the requests cause."""
    before = read_counters(node)
    node.run_command(f"bench {shape} --warmup 0 --requests {count} {options}")
    after = read_counters(node)
    return {name: (after[name] - before[name]) / count for name in before if name in after}


def measure_size(build, kib, threshold):
    keys = DATA_BYTES // (kib << 10)
    shape = f"--quiet --pin 1 --connections 4 --depth 4 --durability buffered --keys {keys} --value-size {kib}KiB"
    with start_empty_nodes(build, 1, settings={"CORONET_MEMORY_BLOCK_CACHE": "16MiB"}) as node:
        node.run_command(f"keyspace set default {TREE} --blob-threshold {threshold}")
        node.run_command(f"bench {shape} --load-only")
        put = measure_requests(node, shape, keys, "--read-percent 0")
        get = measure_requests(node, shape, READS, "--read-percent 100")
    written = (put["engine.flush_bytes"] + put["engine.compaction_write_bytes"]) / (kib << 10)
    return [written, put["core.0.cpu_micros"], get["core.0.cpu_micros"], get["engine.device_read_bytes"] / 1024]


def main(build):
    print("Each cell: in SSTables / in blob files.\n")
    print("| value, KiB | write amplification without WAL | CPU per PUT, µs | CPU per GET, µs | read per GET, KiB |")
    print("|---" * 5 + "|")
    for kib in VALUE_KIB:
        pairs = zip(measure_size(build, kib, "off"), measure_size(build, kib, "1KiB"))
        print(f"| {kib} |", " | ".join(f"{inline:.1f} / {blob:.1f}" for inline, blob in pairs), "|", flush=True)


if __name__ == "__main__":
    with record_output("blobs", "From which size blob files pay"):
        main(pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else "target/dist").resolve())
