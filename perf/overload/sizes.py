#!/usr/bin/env python3
"""Offers three nodes ten times their peak rate of writes. Exits with 1 if they serve less than 80 % of it.

    perf/overload/sizes.py [DIR [SIZE...]]

The writes are plain ones, or rounds in a linearizable keyspace, of one key or many. The nodes share one CPU, and the
generator has another. DIR (target/release) has coronetd and coronet. Environment variable: PORT (16020). Takes
about 5 minutes per size.
"""

import itertools
import json
import os
import pathlib
import re
import subprocess
import sys
import time
from collections import Counter
from statistics import mean
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import Nodes, start_empty_nodes

SIZES = [100, 65_536, 1_000_000, 4_000_000]
CONNECTIONS = 24
# The peak is that of a closed loop with about so many bytes in flight, and at most 16 requests per connection.
PEAK_BYTES = 8 << 20
# Under overload the generator may have so many in flight, and at most 1,024 requests per connection.
OVERLOAD_BYTES = 768 << 20
DEADLINE = "4s"
# The default cache is a share of the machine, and its first touches of memory would go on through the whole run.
SETTINGS = {"CORONET_MEMORY_BLOCK_CACHE": "192MiB"}
# Each run of the generator begins with empty queues, which take seconds to fill with large values.
OVERLOAD_SECONDS = 20
ROUNDS = 2
MIN_SHARE = 0.8


def run_bench(nodes: Nodes, options: str) -> Any:
    """No success at all is a result, too."""
    done = subprocess.run(nodes.build_bench(f"--read-percent 0 {options}"), capture_output=True, check=False)
    if not done.stdout:
        sys.exit(done.stderr.decode())
    return json.loads(done.stdout)


def read_peak_mib(pid: str) -> int:
    return int(re.findall(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())[0]) // 1024


def list_cpus() -> list[int]:
    """The one that completes the most disk requests comes first, for the nodes.

    On the CPU of a busy generator, each of their syncs would wait for the end of its time slice.
    """
    counts = re.findall(r"BLOCK:(.*)", pathlib.Path("/proc/softirqs").read_text())[0].split()
    return sorted(os.sched_getaffinity(0), key=lambda cpu: -int(counts[cpu]))


def measure(build: pathlib.Path, cpus: list[int], size: int, is_ordered: bool, keys: int) -> float:
    """Prints one row, and returns its share."""
    os.sched_setaffinity(0, cpus[:1])
    with start_empty_nodes(build, 3, settings=SETTINGS) as nodes:
        os.sched_setaffinity(0, cpus[1:])
        while nodes.run_command(f"keyspace create load {'--linearizable' * is_ordered}", check=False).returncode:
            time.sleep(0.5)
        load = f"--keyspace load --keys {keys} --value-size {size}"
        in_flight = min(max(PEAK_BYTES // size, 3), 16 * CONNECTIONS)
        closed = f"{load} --connections {min(in_flight, CONNECTIONS)} --depth {max(in_flight // CONNECTIONS, 1)}"
        closed += " --warmup 1 --seconds 6"
        depth = min(OVERLOAD_BYTES // size // CONNECTIONS, 1024)
        flood = f"{load} --connections {CONNECTIONS} --depth {depth} --deadline {DEADLINE}"
        # New nodes spend most of their time on first touches of memory, and have nothing to compact.
        run_bench(nodes, f"{flood} --seconds 8")
        # The data grows and the machine's speed drifts, so each overload lies between two peaks.
        peaks, runs = [run_bench(nodes, closed)["throughput"]], []
        for _ in range(ROUNDS):
            runs.append(run_bench(nodes, f"{flood} --rate {10 * peaks[-1]:.0f} --seconds {OVERLOAD_SECONDS}"))
            peaks.append(run_bench(nodes, closed)["throughput"])
        memory = max(map(read_peak_mib, nodes.pids))
    peak: float = mean(map(mean, itertools.pairwise(peaks)))
    share: float = mean(run["throughput"] for run in runs) / peak
    counts = sum((Counter[str](run["errors"]) for run in runs), Counter[str]())
    errors = "; ".join(f"{kind}: {count:,}" for kind, count in counts.items())
    kind = "rounds" if is_ordered else "plain"
    answered = mean(run["requests"] / run["seconds"] for run in runs) / peak
    row = f"{size:,} | {kind} | {keys:,} | {peak:,.0f} | {answered:.1f} | {share:.2f} | {memory} | {errors}"
    print(f"| {row} |", flush=True)
    return share


def main(arguments: list[str]) -> bool:
    build = pathlib.Path(arguments[0] if arguments else "target/release").resolve()
    cpus = list_cpus()
    print("| bytes | writes | keys | peak per s | answered / peak | served / peak | memory, MiB | errors |")
    print("|---" * 8 + "|")
    cases = itertools.product([int(size) for size in arguments[1:]] or SIZES, (False, True), (1, 100_000))
    return min(measure(build, cpus, *case) for case in cases) >= MIN_SHARE


if __name__ == "__main__":
    sys.exit(not main(sys.argv[1:]))
