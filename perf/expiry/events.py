#!/usr/bin/env python3
"""Measures events that expire, and writes perf/results/expiry.md. Exits with 1 if `fifo` misses an aim.

    perf/expiry/events.py [DIR]

`coronet bench` sends events to one node. The kernel counts all its writes, the node those of the WAL, and the files
give the space. DIR (target/release) has coronetd and coronet. Environment variable: PORT (16020). Takes 4 minutes.
"""

import json
import pathlib
import re
import statistics
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import start_empty_nodes
from record import record_output

LIFETIME = 12
RATE = 12_000
EVENT_BYTES = 24 + 1024
# The live data is 72 memtables, as in the lab.
MEMTABLE = LIFETIME * RATE * EVENT_BYTES // 72
MAX_WRITES, MAX_SPACE = 3, 1.3
FIFO = f"fifo(ttl={LIFETIME}s)"
# About one flush each. They leave more runs than the policy allows.
SHORT_WINDOWS = f"fifo(ttl={LIFETIME}s,window={LIFETIME * 1000 // 60}ms)"
BOUNDED = f"bounded(level1={12 * MEMTABLE},table={MEMTABLE})"
# Settings, and the compressible percentage of a value.
ROWS = [(FIFO, 50), (FIFO, 0), (f"{FIFO} --blob-threshold 512", 0), (SHORT_WINDOWS, 0), (BOUNDED, 50)]


def sum_table_bytes(data: str) -> int:
    command = ["find", data, "-regex", r".*\.\(sst\|blob\)", "-printf", r"%b\n"]
    sizes = subprocess.run(command, capture_output=True, check=False)
    return 512 * sum(map(int, sizes.stdout.split()))


def measure_events(build: pathlib.Path, policy: str, compressible: int) -> tuple[float, float, float]:
    """Returns the amplification of all writes, of the WAL's and of space over two lifetimes, after a warm-up."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as data:
        settings = {"CORONET_MEMORY_MEMTABLE": "8MiB", "CORONET_WRITE_WAL_SEGMENT": "8MiB"}
        with start_empty_nodes(build, 1, settings=settings, options=["--data-dir", data]) as node:
            node.run_command(f"keyspace set default --yes --compaction {policy} --memtable {MEMTABLE}")
            load = f"--workload events --read-percent 0 --lifetime {LIFETIME}s --compressible {compressible}"
            load += f" --rate {RATE} --seconds {3.5 * LIFETIME} --connections 4 --depth 256"

            def count_bytes() -> tuple[int, int, int]:
                io = pathlib.Path(f"/proc/{node.pids[0]}/io").read_text()
                stats = json.loads(node.run_command("stats --json").stdout)
                written = int(re.findall(r"^write_bytes: (\d+)", io, re.MULTILINE)[0])
                # The WAL of a new node grows for longer than the warm-up, and fills each segment with zeros once.
                written -= stats["engine.wal_preallocated_bytes"]
                return written, stats["engine.wal_bytes"], stats["usage.client_bytes"]

            with subprocess.Popen(node.build_bench(load), stdout=subprocess.DEVNULL):
                time.sleep(1.4 * LIFETIME)
                start, before, sizes = time.monotonic(), count_bytes(), []
                while time.monotonic() < start + 2 * LIFETIME:
                    sizes.append(sum_table_bytes(data))
                    time.sleep(0.23)
                written, logged, sent = (end - begin for end, begin in zip(count_bytes(), before, strict=True))
                live = sent / (time.monotonic() - start) * LIFETIME
                return written / sent, logged / sent, statistics.mean(sizes) / live


def main(build: pathlib.Path) -> bool:
    verdicts = []
    print(f"{RATE:,} durable writes of 1 KiB per second that live for {LIFETIME} s, with LZ4.\n")
    print("| policy | compressible, % | write amplification | of that the WAL | space amplification |")
    print("|---" * 5 + "|")
    for policy, compressible in ROWS:
        writes, wal, space = measure_events(build, policy, compressible)
        verdicts.append(policy != FIFO or (writes <= MAX_WRITES and space <= MAX_SPACE))
        name = policy.replace(BOUNDED, "bounded")
        print(f"| `{name}` | {compressible} | {writes:.2f} | {wal:.2f} | {space:.2f} |")
    return all(verdicts)


if __name__ == "__main__":
    with record_output("expiry", "Events that expire", "perf/expiry/events.py"):
        is_met = main(pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve())
    sys.exit(not is_met)
