#!/usr/bin/env python3
"""Measures the commit latency of one core, idle and saturated by reads, on each CPU in turn.

    perf/busy_core/run.py [DIR...]     each DIR (target/dist) has coronetd and coronet; 12 s per CPU, build and round

Needs an idle machine. Exits with code 1 if, with the last build, reads more than double the median commit latency.
Environment variables: ROUNDS (3), CPUS (all, as in 0,1), PORT (16020).
"""

import collections
import json
import os
import pathlib
import statistics
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import start_empty_nodes
from record import record_output

ROUNDS = int(os.environ.get("ROUNDS", 3))
ALL_CPUS = sorted(os.sched_getaffinity(0))
CPUS = [int(cpu) for cpu in os.environ["CPUS"].split(",")] if "CPUS" in os.environ else ALL_CPUS
MAX_RATIO = 2
# Few keys, because the node's histogram also counts the commits that store them.
KEYS = "--keys 200"
WRITES = f"{KEYS} --prefix written: --read-percent 0 --connections 1 --depth 16 --rate 500 --seconds 2"
READS = {"none": "", "8 x 8": "--connections 8 --depth 8", "50 x 16": "--connections 50 --depth 16"}


def measure(build: pathlib.Path, cpu: int, reads: str) -> list[float]:
    """Returns the figures of one row, from a new node."""
    other = str(next(it for it in ALL_CPUS if it != cpu))
    with start_empty_nodes(build, 1, cores=f"{cpu}-{cpu}") as nodes:

        def start_bench(options: str) -> subprocess.Popen[bytes]:
            # Under SCHED_IDLE a generator delays no thread of the kernel, like one on another machine.
            command = ["chrt", "--idle", "0", "taskset", "-c", other, *nodes.build_bench(options)]
            return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)

        nodes.run_bench(f"{KEYS} --load-only --connections 1 --depth 200")
        reader = start_bench(f"{KEYS} --read-percent 100 --seconds 2.1 {reads}") if reads else None
        written = json.loads(start_bench(WRITES).communicate()[0])
        read_rate = json.loads(reader.communicate()[0])["throughput"] if reader else 0
        stats = json.loads(nodes.run_command("stats --json").stdout)
    commit = [stats[f"engine.commit_{quantile}_micros"] for quantile in ("p50", "p99")]
    return [*commit, written["put"]["service_us"]["p50"], written["server"]["percent"], read_rate]


def main(builds: list[pathlib.Path]) -> bool:
    runs = collections.defaultdict(list)
    for _ in range(ROUNDS):
        for cpu in CPUS:
            for name, reads in READS.items():
                for build in builds:
                    runs[build, cpu, name].append(measure(build, cpu, reads))
    rows = {key: [statistics.median(column) for column in zip(*figures, strict=True)] for key, figures in runs.items()}
    print("| build | CPU | reads in flight | commit p50, µs | p99 | PUT p50, µs | busy, % | reads/s | p50 / idle |")
    print("|---" * 9 + "|")
    has_failed = False
    for (build, cpu, name), figures in rows.items():
        ratio = figures[0] / rows[build, cpu, "none"][0]
        has_failed |= build == builds[-1] and ratio > MAX_RATIO
        print(f"| {build.name} | {cpu} | {name} | {' | '.join(f'{it:,.0f}' for it in figures)} | {ratio:.1f} |")
    return has_failed


if __name__ == "__main__":
    if len(ALL_CPUS) < 2:
        sys.exit("the generator needs a second CPU")
    with record_output("busy_core", "Commits of a core that reads saturate"):
        has_failed = main([pathlib.Path(it).resolve() for it in sys.argv[1:] or ["target/dist"]])
    sys.exit(has_failed)
