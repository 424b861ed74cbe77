#!/usr/bin/env python3
"""Compares builds under the loads of perf/peers and perf/cluster, in turn, and prints a table.

    perf/builds/run.py DIR DIR...      each DIR has a coronetd and a coronet that speaks its protocol

Environment variables: ROUNDS (3), PORT (16020). Takes about a minute per build and round.
"""

import collections
import os
import pathlib
import signal
import statistics
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import LOADS, start_nodes


def measure_loads(build, count):
    with start_nodes(build, count) as nodes:
        for name, load in LOADS[count].items():
            yield f"{count} | {name}", nodes.measure_cost(load)


def measure_last_replica(build):
    """Without the other two, a replica has the load and the CPU of a single node."""
    with start_nodes(build, 3) as nodes:
        while len(nodes.pids) > 1:
            os.kill(int(nodes.pids.pop()), signal.SIGKILL)
        time.sleep(1)
        yield "1 of 3 | GET, R = 1", nodes.measure_cost(LOADS[3]["GET, R = 1"])


def main(builds):
    costs = collections.defaultdict(lambda: collections.defaultdict(list))
    measurements = [lambda build: measure_loads(build, 1), measure_last_replica, lambda build: measure_loads(build, 3)]
    for _ in range(int(os.environ.get("ROUNDS", 3))):
        for measure in measurements:
            for build in builds:
                for row, micros in measure(build):
                    costs[row][build].append(micros)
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
