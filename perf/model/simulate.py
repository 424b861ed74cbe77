#!/usr/bin/env python3
"""Simulates a million requests per second with a cost model, and writes perf/results/simulated.md.

    perf/model/simulate.py COSTS.json [DIR]

COSTS.json is the output of `run.py`; DIR (target/release) has coronet. All times are virtual, so the
report does not depend on this machine. Takes about 20 CPU minutes and 10 GiB of memory.
"""

import json
import pathlib
import statistics
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from record import record_output

RATE = 1_000_000
# Percentage of reads, nodes, data cores, control cores (0: shared).
CLUSTERS = [
    (90, 3, 12, 4),
    (90, 3, 8, 8),
    (90, 6, 4, 4),
    (90, 6, 8, 8),
    (90, 12, 4, 4),
    (50, 6, 8, 8),
    (50, 12, 8, 4),
]
# Nodes, data cores, control cores.
SCALES = [(3, 1, 1), (3, 2, 1), (3, 4, 1), (3, 2, 2), (3, 4, 4), (3, 8, 8), (6, 1, 1), (12, 1, 1), (24, 1, 1)]
LARGE_CLUSTER = "--nodes 100 --data-cores 1 --control-cores 1 --keys 100000"


def simulate(options):
    command = [CORONET, "sim", "load", "--costs", COSTS, *options.split()]
    return subprocess.run(command, capture_output=True, check=True, text=True).stdout


def format_shape(nodes, data_cores, control_cores):
    return f"--nodes {nodes} --data-cores {data_cores} --control-cores {control_cores}"


def format_window(window):
    p99 = " / ".join(f"{window[kind]['p99'] / 1000:.2f}" for kind in ("get", "put"))
    cores = f"{window['data_core']:.0%} / {window['control_core']:.0%}"
    return f"{window['rate']:,.0f} | {window['failed']} | {window['in_flight']} | {p99} | {cores} | {window['micros_per_request']:.1f} |"


def format_table(heads, rows):
    heads += ["requests/s", "failed", "in flight", "GET / PUT p99, ms", "busiest data / control core", "µs of CPU per request"]
    lines = ["| " + " | ".join(heads) + " |", "|---" * len(heads) + "|"]
    for cells, options in rows:
        window = json.loads(simulate(f"--json {options}"))
        lines.append("| " + " | ".join(map(str, cells)) + " | " + format_window(window))
    return "\n".join(lines)


def report_scaling():
    rows = [(shape, f"{format_shape(*shape)} --depth 32 --millis 100") for shape in SCALES]
    table = format_table(["nodes", "data cores", "control cores"], rows)
    return f"## Peak rate by cores and nodes\n\nClosed loop, 90 % reads.\n\n{table}"


def report_clusters():
    rows = [
        ((percent, *shape), f"{format_shape(*shape)} --read-percent {percent} --rate {RATE} --millis 100")
        for percent, *shape in CLUSTERS
    ]
    table = format_table(["reads, %", "nodes", "data cores", "control cores"], rows)
    return f"## Clusters under {RATE:,} requests/s\n\n{table}"


def report_share_of_peak():
    closed_loop = f"{LARGE_CLUSTER} --depth 32 --millis 20"
    peak = json.loads(simulate(f"--json {closed_loop}"))["rate"]
    rows = [([f"{share:.0%}"], f"{LARGE_CLUSTER} --rate {round(peak * share)} --millis 50") for share in (0.5, 0.7)]
    table = format_table(["share of the peak"], rows)
    return f"## 100 nodes below their peak\n\n`coronet sim load {closed_loop}` serves {peak:,.0f} requests/s.\n\n{table}"


def report_growth() -> str:
    options = f"--cpus 16 --rate {RATE} --join 3 --millis 100"
    calm, *growing, grown = map(json.loads, simulate(f"--json {options}").splitlines())
    rows = [
        f"| {name} | {len(windows)} | {sum(window['failed'] for window in windows)} | "
        + " / ".join(f"{pick(window[kind]['p99'] for window in windows) / 1000:.2f}" for kind in ("get", "put"))
        + " |"
        for name, windows, pick in (
            ("before", [calm], max),
            ("growing, median", growing, statistics.median),
            ("growing, highest", growing, max),
            ("after", [grown], max),
        )
    ]
    table = "\n".join(["| | windows | failed | GET / PUT p99, ms |", "|---|---|---|---|", *rows])
    return f"## Three nodes grow to six\n\n`coronet sim load {options}`\n\n{table}"


def report_failures():
    options = f"{LARGE_CLUSTER} --rate {RATE} --failures"
    return f"## 100 nodes lose a node, then a rack\n\n`coronet sim load {options}`\n\n{simulate(options).strip()}"


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    COSTS = sys.argv[1]
    CORONET = pathlib.Path(sys.argv[2] if sys.argv[2:] else "target/release", "coronet").resolve()
    with record_output("simulated"):
        print(f"# A million requests per second, simulated\n\n- `perf/model/simulate.py {COSTS}`")
        print("- Values of 1 KiB in memory, N = 3 in three racks, R = W = 2, sloppy quorums, durable writes, seed 1")
        reports = [report_failures, report_growth, report_share_of_peak, report_clusters, report_scaling]
        with ThreadPoolExecutor(2) as pool:
            for text in pool.map(lambda report: report(), reports):
                print(f"\n{text}", flush=True)
