#!/usr/bin/env python3
"""Compares builds under cached loads on one and three nodes, and records a table.

    perf/builds/run.py DIR DIR...      each DIR has a coronetd and a coronet that speaks its protocol

The nodes of all builds exist at once and take turns of about a second, so that the builds share the
machine's noise. Between its turns a node is stopped, and its compactions wait.

Environment variables: ROUNDS (12, at least 3), PORT (16020). Takes about 20 s per build and round.
"""

import contextlib
import os
import pathlib
import signal
import statistics
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import LOADS, PORT, start_nodes
from record import record_output

ROUNDS = max(int(os.environ.get("ROUNDS", 12)), 3)
WARMUP_SECONDS = 0.3
TURN_SECONDS = 1
NEW_KEYS = "--read-percent 0 --value-size 100 --keys 50000000 --prefix new:"
RESP_PORT_OFFSET = 7
SMALL_MEMORY = {"CORONET_MEMORY_BLOCK_CACHE": "8MiB", "CORONET_MEMORY_MEMTABLE": "8MiB"}
LONE = "--connections 48 --depth 1"


def signal_nodes(nodes, number):
    for pid in nodes.pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(pid), number)


def take_turn(nodes, options):
    signal_nodes(nodes, signal.SIGCONT)
    options = options.format(resp=f"127.0.0.1:{nodes.port + RESP_PORT_OFFSET}")
    micros = nodes.measure_cost((options, WARMUP_SECONDS, TURN_SECONDS))
    signal_nodes(nodes, signal.SIGSTOP)
    return micros


def format_cell(costs, first_costs):
    cell = f"{statistics.median(costs):.2f}"
    if costs is first_costs:
        return cell
    low, median, high = statistics.quantiles(cost / first for cost, first in zip(costs, first_costs))
    return f"{cell}; {median:.2f} ({low:.2f} to {high:.2f})"


def print_row(heading, clusters, options):
    rounds = [[take_turn(nodes, options) for nodes in clusters] for _ in range(ROUNDS)]
    columns = list(zip(*rounds))
    print("|", heading, "|", " | ".join(format_cell(costs, columns[0]) for costs in columns), "|", flush=True)


@contextlib.contextmanager
def start_stopped_clusters(builds, count, settings=None):
    with contextlib.ExitStack() as stack:
        clusters = []
        for number, build in enumerate(builds):
            port = int(PORT) + 100 * number
            options = ["--resp", str(port + RESP_PORT_OFFSET)]
            clusters.append(stack.enter_context(start_nodes(build, count, port, options, settings)))
            signal_nodes(clusters[-1], signal.SIGSTOP)
            stack.callback(signal_nodes, clusters[-1], signal.SIGCONT)
        yield clusters


def kill_all_but_one(nodes):
    """Without the other two, a replica has the load and the CPU of a single node."""
    while len(nodes.pids) > 1:
        os.kill(int(nodes.pids.pop()), signal.SIGKILL)
    signal_nodes(nodes, signal.SIGCONT)
    time.sleep(1)
    signal_nodes(nodes, signal.SIGSTOP)


def main(builds):
    # Unwinds, so that no node stays stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    print("Median CPU of all nodes per request in microseconds; its ratio to the first build, with quartiles.\n")
    print("| nodes | load |", " | ".join(build.name for build in builds), "|")
    print("|---" * (len(builds) + 2) + "|")
    for count, loads in LOADS.items():
        with start_stopped_clusters(builds, count) as clusters:
            for name, (options, _, _) in loads.items():
                print_row(f"{count} | {name}", clusters, options)
                if name.endswith("= 2"):
                    print_row(f"{count} | {name}, lone", clusters, f"{options} {LONE}")
            if count == 1:
                print_row("1 | PUT of 100 bytes, new keys", clusters, NEW_KEYS)
    with start_stopped_clusters(builds, 3, SMALL_MEMORY) as clusters:
        print_row("3 | PUT, data of 7 x cache", clusters, "--read-percent 0")
    # All requests go to one node, which is no replica for half of them.
    with start_stopped_clusters(builds, 6) as clusters:
        for name, percent in (("GET", 100), ("SET", 0)):
            print_row(f"6 | {name} over RESP", clusters, f"--read-percent {percent} --resp {{resp}}")
    with start_stopped_clusters(builds, 3) as clusters:
        for nodes in clusters:
            signal_nodes(nodes, signal.SIGCONT)
            time.sleep(1)
            nodes.run_command("keyspace create expiring --ttl 1h")
            signal_nodes(nodes, signal.SIGSTOP)
        print_row("3 | PUT with a time to live", clusters, "--read-percent 0 --keyspace expiring")
    with start_stopped_clusters(builds, 3) as clusters:
        for nodes in clusters:
            kill_all_but_one(nodes)
        print_row("1 of 3 | GET, R = 1", clusters, LOADS[3]["GET, R = 1"][0])


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    with record_output("builds", "Builds side by side"):
        main([pathlib.Path(argument).resolve() for argument in sys.argv[1:]])
