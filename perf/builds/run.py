#!/usr/bin/env python3
"""Compares builds under the loads of perf/single_node and perf/cluster, in turn, and prints a table.

    perf/builds/run.py DIR DIR...      each DIR has a coronetd and a coronet that speaks its protocol

Environment variables: ROUNDS (3), PORT (16020). Takes about 30 s per build and round.
"""

import collections
import contextlib
import json
import os
import pathlib
import statistics
import subprocess
import sys
import time

PORT = os.environ.get("PORT", "16020")
SHAPES = {
    1: "--connections 50 --depth 16 --keys 100000 --pin 1",
    3: "--connections 24 --depth 8 --keys 50000 --strict",
}
LOADS = {
    1: {"GET": "--read-percent 100 --warmup 1 --seconds 2", "PUT": "--read-percent 0 --warmup 3 --seconds 4"},
    3: {
        "GET, R = 1": "--read-percent 100 --r 1 --warmup 1 --seconds 2",
        "GET, R = 2": "--read-percent 100 --r 2 --warmup 1 --seconds 2",
        "PUT, W = 2": "--read-percent 0 --w 2 --warmup 2 --seconds 4",
    },
}


def coronet(build, arguments, check=True):
    command = [build / "coronet", "--addr", f"127.0.0.1:{PORT}", *arguments.split()]
    return subprocess.run(command, capture_output=True, check=check)


@contextlib.contextmanager
def start_nodes(build, count):
    """Yields the process ids of the nodes, separated by commas."""
    command = [build / "coronetd", "dev", "--nodes", str(count), "--port", PORT]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as parent:
        try:
            for _ in range(100):
                if coronet(build, "put probe x --w all --strict", check=False).returncode == 0:
                    break
                time.sleep(0.1)
            time.sleep(1)  # until the other nodes have met, too
            children = pathlib.Path(f"/proc/{parent.pid}/task/{parent.pid}/children").read_text()
            yield ",".join(children.split()) or parent.pid
        finally:
            parent.terminate()


def main(builds):
    costs = collections.defaultdict(lambda: collections.defaultdict(list))
    for _ in range(int(os.environ.get("ROUNDS", 3))):
        for count, loads in LOADS.items():
            for build in builds:
                with start_nodes(build, count) as pids:
                    bench = f"bench --json --quiet --server-pid {pids} {SHAPES[count]}"
                    coronet(build, f"{bench} --load-only --w all")
                    for name, load in loads.items():
                        report = json.loads(coronet(build, f"{bench} {load}").stdout)
                        costs[f"{count} | {name}"][build].append(report["server"]["micros_per_request"])
    print("CPU of all nodes per request in microseconds: median (least to most).\n")
    print("| nodes | load |", " | ".join(build.name for build in builds), "|")
    print("|---" * (len(builds) + 2) + "|")
    for row, runs in costs.items():
        cells = (f"{statistics.median(r):.2f} ({min(r):.2f} to {max(r):.2f})" for r in runs.values())
        print("|", row, "|", " | ".join(cells), "|")


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main([pathlib.Path(argument).resolve() for argument in sys.argv[1:]])
