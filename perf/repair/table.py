"""Prints the results of run.sh. Arguments: its scratch directory, and a description of its settings."""

import json
import statistics
import sys
from pathlib import Path

import machine

SCRATCH = Path(sys.argv[1])


def read_runs(name):
    return [json.loads(line) for line in (SCRATCH / f"{name}.json").read_text().splitlines()]


def format_load(case):
    """Returns the cells for the p99 of reads and writes, and for the failed requests."""
    run = read_runs(f"load-{case}")[0]
    cells = [f"{run[op]['response_us']['p99'] / 1000:.1f}" if run.get(op) else "" for op in ("get", "put")]
    return " | ".join([*cells, str(sum(second["errors"] for second in run["series"]))])


def print_cases():
    print("| keys that differ | repaired | MB sent | MB read | seconds | GET p99, ms | PUT p99, ms | failed |")
    print("|---|---|---|---|---|---|---|---|")
    print(f"| anti-entropy off | | | | | {format_load('alone')} |")
    for line in (SCRATCH / "cases").read_text().splitlines():
        case, start, end, sent, read, repaired = line.split()
        print(
            f"| {case.replace('empty', 'empty disk')} | {repaired} | {int(sent) / 1e6:.2f} "
            f"| {int(read) / 1e6:.2f} | {float(end) - float(start):.1f} | {format_load(case)} |"
        )


def print_writes():
    rates = {name: [run["throughput"] for run in read_runs(name)] for name in ("off", "on")}
    print("| anti-entropy | writes/s, median | relative | rounds | sessions per round | MB listed per round |\n|---|---|---|---|---|---|")
    baseline = statistics.median(rates["off"]) or float("nan")
    for name, rounds in rates.items():
        median = statistics.median(rounds)
        each = ", ".join(f"{rate:.0f}" for rate in rounds)
        work = [int(word) for word in (SCRATCH / f"{name}.work").read_text().split()]
        sessions = statistics.mean(work[0::2])
        listed = statistics.mean(work[1::2]) / 1e6
        print(f"| {name} | {median:.0f} | {median / baseline:.3f} | {each} | {sessions:.0f} | {listed:.1f} |")


print(f"""# Repair on three nodes

{machine.processor()}; {machine.build()}; `perf/repair/run.sh`.
N = 3, {sys.argv[2]}.

One node has lost writes, and no node has hints. Bytes are sums over all nodes: sent to peers, gossip included, and read
from disk. Time and reads count from the moment the nodes are connected. A key that two replicas repair at once counts
twice; the probe key of the script differs, too. The latencies are from a second run, beside 90 % reads of another keyspace.
""")
print_cases()
print("\nFull write load, default rate. Each round begins with a start of the nodes, so anti-entropy lists the leaves that are being written.\n")
print_writes()
