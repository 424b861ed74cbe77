#!/usr/bin/env python3
"""Fits the cost model to some runs of real nodes, checks it on others, and writes perf/results/model.md.

    perf/model/run.py COSTS.json [DIR]

Writes the prices to COSTS.json, for `coronet sim load --costs`. DIR (target/release) has the three programs.
Needs `ss` from iproute2, and two CPUs. Environment variable: PORT (16020). Takes about eight minutes.
"""

import collections
import json
import pathlib
import statistics
import subprocess
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
import machine
from fit import fit, predict
from local_nodes import start_empty_nodes
from measure import COLD_KEYS, KEYS, Cluster, Load, measure_load, store_keys
from record import record_output

# The terms of each target; those of the CPU are the fields of `tools/sim/cluster/src/service_times.rs`.
TERMS = {
    "cpu": ["read", "write", "written_kib", "rpc", "client_segment", "peer_segment", "wire_kib", "wakeup", "sync"]
    + ["disk_read", "table_kib"],
    "wire_kib": ["request", "rpc", "write", "value_kib"],
    "device_kib": ["write", "written_kib", "sync", "table_kib"],
}
UNITS = {"cpu": "µs of CPU", "wire_kib": "KiB sent or received", "device_kib": "KiB written to the device"}
# Small memtables and caches reach their steady state within seconds.
SETTINGS = {"CORONET_MEMORY_MEMTABLE": "8MiB", "CORONET_MEMORY_BLOCK_CACHE": "256MiB"}
COLD_SETTINGS = {"CORONET_MEMORY_MEMTABLE": "3MiB", "CORONET_MEMORY_BLOCK_CACHE": "4MiB"}
COLD_POLICY = "bounded(level1=8MiB,table=3MiB)"

ONE = Cluster(1, 1, "shared")
THREE = Cluster(3, 1, "shared")
THREE_WITH_CONTROL_CPU = Cluster(3, 1, "1")
ONE_COLD = Cluster(1, 1, "shared", COLD_KEYS)
THREE_COLD = Cluster(3, 1, "shared", COLD_KEYS)
# The long pipelines tell the price of a request from that of its segments.
SHAPES = [(100, 24, 8), (100, 6, 128), (4096, 24, 8)]
FITTED = {
    ONE: [Load(percent, *shape) for percent in (100, 0) for shape in [*SHAPES, (1024, 2, 1)]]
    + [Load(100, 1024, 24, 1), Load(100, 1024, 2, 1, rate=5000)],
    THREE: [Load(percent, *shape) for percent in (100, 0) for shape in [*SHAPES, (1024, 3, 1)]]
    + [Load(100, 1024, 24, 8, r=3), Load(100, 1024, 24, 1)],
    THREE_WITH_CONTROL_CPU: [Load(100, 100, 3, 1), Load(0, 100, 3, 1)],
    ONE_COLD: [Load(percent, 1024, *shape) for percent in (100, 0) for shape in [(24, 8), (4, 4)]],
}
SATURATING = [Load(100, 1024, 24, 8), Load(0, 1024, 24, 8)]
CHECKED = {
    ONE: [*SATURATING, Load(90, 1024, 4, 16, rate=10_000)],
    Cluster(1, 2, "shared"): SATURATING,
    THREE: [*SATURATING, Load(50, 1024, 24, 8), Load(90, 1024, 12, 16, rate=3000)],
    Cluster(3, 2, "shared"): SATURATING,
    Cluster(3, 2, "shared:2"): SATURATING,
    THREE_WITH_CONTROL_CPU: [*SATURATING, Load(90, 1024, 12, 16, rate=3000)],
    Cluster(6, 1, "shared"): SATURATING,
    ONE_COLD: [Load(50, 1024, 24, 8)],
    THREE_COLD: [*SATURATING, Load(90, 1024, 24, 8)],
}

Run = collections.namedtuple("Run", "cluster load counts")


def measure_runs(build):
    """Returns the runs to fit and the runs to check."""
    fitted, checked = [], []
    for cluster in FITTED | CHECKED:
        plan = [(fitted, load) for load in FITTED.get(cluster, [])] + [(checked, load) for load in CHECKED[cluster]]
        is_cold = cluster.keys == COLD_KEYS
        settings = (COLD_SETTINGS if is_cold else SETTINGS) | {"CORONET_CORES_CONTROL": cluster.control}
        # A control core cannot have the CPU of a data core of its node.
        cores = cluster.data_cores if cluster.control.startswith("shared") else "0-0"
        with start_empty_nodes(build, cluster.nodes, cores, settings) as nodes:
            if is_cold:
                nodes.run_command(f"keyspace set default --compaction {COLD_POLICY}")
            for size in sorted({load.size for _, load in plan}):
                store_keys(nodes, cluster.keys, size)
            # Writes go first, so that the nodes have cleared their memory when the cheap reads are measured.
            for runs, load in sorted(plan, key=lambda step: step[1].read_percent):
                runs.append(Run(cluster, load, measure_load(nodes, cluster.keys, load)))
                print(cluster, load, f"{runs[-1].counts['cpu']:.1f} µs", file=sys.stderr)
    return fitted, checked


def simulate_cpu(build, costs, run):
    """Returns the CPU time per request of the same load in the simulator, which also predicts the counts."""
    cluster, load, _ = run
    arguments = (
        f"sim load --json --costs {costs} --nodes {cluster.nodes} --control-cores {int(cluster.control != 'shared')}"
        f" --connections {load.connections // cluster.nodes} --read-percent {load.read_percent}"
        f" --value-size {load.size} --keys {KEYS}"
    )
    arguments += f" --rate {load.rate} --millis 2000" if load.rate else f" --depth {load.depth} --millis 200"
    window = subprocess.run([build / "coronet", *arguments.split()], capture_output=True, check=True).stdout
    return json.loads(window)["micros_per_request"]


def describe_run(run):
    cluster, load, counts = run
    shape = f"{load.rate}/s" if load.rate else f"{load.connections} x {load.depth}"
    r = round(counts["read"] / counts["get"]) if load.read_percent else ""
    return [*cluster, load.read_percent, r, load.size, shape, f"{counts['rate']:,.0f}"]


def compute_error(prices, target, counts):
    return predict(prices[target], counts) / counts[target] - 1


def print_table(heads, rows):
    for row in [heads, ["---"] * len(heads), *rows]:
        print("|", " | ".join(map(str, row)), "|")
    print()


RUN_HEADS = ["nodes", "data cores", "control", "keys", "reads, %", "R", "bytes", "load", "requests/s"]


def print_runs(title, runs, prices):
    def format_cell(target, counts):
        if target == "device_kib" and not counts["put"]:
            return ""
        return f"{counts[target]:.2f} ({compute_error(prices, target, counts):+.0%})"

    print(f"## {title}\n\nMeasured per request over all nodes; in brackets the error of the model.\n")
    rows = [
        describe_run(run)
        + [format_cell(target, run.counts) for target in TERMS]
        + [f"{run.counts[term]:.2f}" for term in ("client_segment", "peer_segment", "wakeup", "sync", "disk_read")]
        for run in runs
    ]
    print_table(RUN_HEADS + list(UNITS.values()) + ["client segments", "peer segments", "wakeups", "syncs", "disk reads"], rows)
    errors = [abs(compute_error(prices, "cpu", run.counts)) for run in runs]
    print(f"Error of the CPU time: median {statistics.median(errors):.0%}, at most {max(errors):.0%}.\n")


def main(costs, build):
    fitted, checked = measure_runs(build)
    writes = [run.counts for run in fitted if run.counts["put"]]
    runs_by_target = dict.fromkeys(TERMS, [run.counts for run in fitted]) | {"device_kib": writes}
    prices = {target: fit(runs_by_target[target], target, terms) for target, terms in TERMS.items()}
    costs.write_text(json.dumps({term: round(price, 3) for term, price in prices["cpu"].items()}, indent=2) + "\n")
    print(f"# The cost model\n\n- {machine.processor()}; {machine.build()}")
    print(f"- `perf/model/run.py`: one run of each load, durable writes, W = quorum")
    print("- All nodes and the generator share the CPUs of the machine.\n\n## Prices\n")
    formulas = [" + ".join(f"{price:.2f} {term}" for term, price in prices[target].items()) for target in TERMS]
    print_table(["per request", "model"], zip(UNITS.values(), formulas))
    print_runs("Fitted on", fitted, prices)
    print_runs("Checked on", checked, prices)
    print("## The simulator with these prices\n")
    print("Its cores have a CPU each, and its clients send each request alone, so its batches are smaller.\n")
    rows = [
        describe_run(run) + [f"{run.counts['cpu']:.1f}", f"{simulate_cpu(build, costs, run):.1f}"]
        for run in checked
        if run.cluster.data_cores == 1 and run.cluster.keys == KEYS
    ]
    print_table(RUN_HEADS + ["µs of CPU, measured", "simulated"], rows)


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    with record_output("model"):
        main(pathlib.Path(sys.argv[1]), pathlib.Path(sys.argv[2] if sys.argv[2:] else "target/release").resolve())
