"""The mode `ycsb`: the workloads A and B on three nodes, beside Cassandra."""

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

import cassandra
import machine
import servers
from loads import ALL_KEYS, TIME_FACTOR, VALUE_BYTES, Figures, Load, Runner, Shapes
from report import CORONET, format_table
from tables import UNSETTLED, compute_medians, format_millis

ROUNDS = int(os.environ.get("ROUNDS", 3))
SHAPE = "--connections 24 --depth 8"
WORKLOADS = "ba"
# Both workloads write, so they get the warm-up and the time of writes.
LOAD = Load("PUT", is_cached=True, is_pipelined=True)


class WorkloadRunner(Runner):
    workload = ""

    def format_options(self, load: Load, seconds: float) -> str:
        options = f"--workload {self.workload} --keys {ALL_KEYS} --value-size {VALUE_BYTES} --seed {next(self.seeds)}"
        return f"{SHAPE} {self.server.options} {options} --seconds {seconds * TIME_FACTOR}"


def measure_store(build: Path, start: Callable[[servers.Server], None]) -> dict[str, Figures]:
    medians = {}
    with servers.Server() as server:
        start(server)
        runner = WorkloadRunner(build, server, Shapes(SHAPE, SHAPE))
        runner.store_keys()
        for workload in WORKLOADS:
            runner.workload = workload
            medians[workload] = compute_medians([runner.measure(LOAD) for _ in range(ROUNDS)])
    return medians


def compare(mode: str, build: Path) -> str:
    """Returns the report."""
    peer = cassandra.Cassandra()
    facts = [
        f"{machine.processor()}; load average before the run: {os.getloadavg()[0]:.1f}",
        f"{machine.output(build / 'coronetd', '--version')}; {machine.build()}",
        f"`perf/peers/run.py {mode}`: closed loops with `{SHAPE}`; medians of {ROUNDS} turns of one start",
        f"{ALL_KEYS:,} values of 1 KiB, zipfian. Coronet has its default cache, and Cassandra the page cache.",
        f"All nodes of a store share CPU {servers.SERVER_CPU}. The time of the JIT compilers is not counted;"
        f"{UNSETTLED} marks a figure for which they had not settled.",
        "N = 3 and quorums. Coronet syncs each write before the reply; Cassandra's commit log is `periodic`.",
        *peer.describe(),
    ]
    ours = measure_store(build, partial(servers.start_coronet, build=build, nodes=3))
    theirs = measure_store(build, partial(peer.start, commit_log="periodic"))
    rows = [
        [
            workload.upper(),
            name,
            f"{1e6 / figures.cpu_micros:,.0f}{'' if figures.has_jit_settled() else UNSETTLED}",
            f"{figures.cpu_micros / ours[workload].cpu_micros:.1f}",
            format_millis(figures.p99_micros),
        ]
        for workload in sorted(WORKLOADS)
        for name, figures in ((CORONET, ours[workload]), ("Cassandra", theirs[workload]))
    ]
    heads = ["workload", "store", "requests per CPU second", "ours / theirs", "p99 of the slower operation"]
    return "\n\n".join(["# YCSB beside Cassandra", "\n".join(f"- {fact}" for fact in facts), format_table(heads, rows)])
