#!/usr/bin/env python3
"""Holds the write amplification of `coronet bench --steady` against the kernel, itself and the lab.

    perf/amplification/run.py [DIR [VALUE_BYTES...]]

For each size of values and each strategy, the lab predicts a node. One node and three then get the lab's
settings and rate, and three runs of the benchmark. Exits with code 1 unless each run is within 5 % of
/proc/PID/io, the runs agree within 10 %, and the lab is within 10 % of their mean. DIR (target/release) has
coronet and coronetd. Takes about 20 minutes on two idle cores. TMPDIR selects the disk.
"""

import json
import shlex
import statistics
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
import local_nodes
import record

# By the bytes of a value: keys, and writes per second that compactions keep up with.
LOADS = {100: (4000, 1200), 1024: (3000, 900), 65536: (200, 50)}
STRATEGIES = ("leveled", "tiered")
RUNS = 3
# It has its final size in seconds.
SMALL_WAL = {"CORONET_WRITE_WAL_SEGMENT": "1MiB"}
MAX_KERNEL_DEVIATION = 0.05
MAX_SPREAD = 0.1
MAX_LAB_DEVIATION = 0.1


@dataclass(frozen=True)
class Prediction:
    write_amplification: float
    # Arguments of `coronet`.
    command: list[str]


def run_lab(build: Path, workload: Path, strategy: str, rate: int) -> Prediction:
    out = workload.with_name(strategy)
    options = f"lab --workload {workload} --strategy {strategy} --rate {rate} --compressible 0 --out {out}"
    lab = subprocess.run([build / "coronet", *options.split()], capture_output=True, text=True, check=False)
    if lab.returncode:
        sys.exit(f"`coronet {options}` has failed:\n{lab.stdout}{lab.stderr}")
    command = next(line for line in lab.stdout.splitlines() if line.startswith("  coronet keyspace set"))
    figures = json.loads((out / "results.json").read_text())["runs"][0]["figures"]
    return Prediction(figures["write_amplification"], shlex.split(command.replace("set trial", "set default"))[1:])


def run_bench(build: Path, count: int, prediction: Prediction, options: str) -> list[dict[str, Any]]:
    """Returns the amplification of each run."""
    with local_nodes.start_empty_nodes(build, count, settings=SMALL_WAL) as nodes:
        subprocess.run([*nodes.build_command(""), *prediction.command], check=True, stdout=subprocess.DEVNULL)
        steady = f"--steady --settle-limit 2m --rounds {RUNS} --interval 0.25 --durability buffered"
        # The requests in flight stay well below a memtable.
        steady += " --connections 6 --depth 2"
        runs = nodes.run_bench(f"{steady} {options}").stdout.splitlines()
        return [json.loads(line)["amplification"] for line in runs]


def check_runs(name: str, count: int, runs: list[dict[str, Any]], predicted: float) -> bool:
    totals = [run["write"]["total"] for run in runs]
    # The divisor of these is the generator's, so nothing in them is counted by the nodes.
    by_kernel = [run["kernel_write"] * run["replication"] / count for run in runs]
    kernel = max((ours / theirs - 1 for ours, theirs in zip(totals, by_kernel, strict=True)), key=abs)
    spread = max(totals) / min(totals) - 1
    lab = predicted / statistics.mean(totals) - 1
    holds = abs(kernel) <= MAX_KERNEL_DEVIATION and spread <= MAX_SPREAD and abs(lab) <= MAX_LAB_DEVIATION
    figures = ", ".join(f"{total:.1f}" for total in totals)
    wal = statistics.mean(run["write"]["wal"] for run in runs)
    cells = f"{figures} | {wal:.1f} | {kernel:+.1%} | {spread:.1%} | {predicted:.1f} | {lab:+.1%}"
    print(f"runs of {', '.join(format(run['seconds'], '.0f') for run in runs)} s", file=sys.stderr)
    print(f"| {name} | {count} | {cells} | {'yes' if holds else 'no'} |")
    return bool(holds)


def main(build: Path, sizes: list[int]) -> bool:
    print("| load | nodes | bench | of that, WAL | from the kernel | spread | lab | from bench | holds |")
    print("|---|---|---|---|---|---|---|---|---|")
    verdicts = []
    for value_bytes in sizes:
        keys, rate = LOADS[value_bytes]
        with tempfile.TemporaryDirectory() as scratch:
            workload = Path(scratch, "workload.toml")
            workload.write_text(f"keys = {keys}\nvalue_size = {value_bytes}\nmix.update = 100\n")
            for strategy in STRATEGIES:
                prediction = run_lab(build, workload, strategy, rate)
                for count in (1, 3):
                    runs = run_bench(build, count, prediction, f"--workload {workload} --keys {keys} --rate {rate}")
                    name = f"{keys:,} x {value_bytes:,} bytes at {rate:,}/s, {strategy}"
                    verdicts.append(check_runs(name, count, runs, prediction.write_amplification))
    return all(verdicts)


if __name__ == "__main__":
    if not {*sys.argv[2:]} <= {*map(str, LOADS)} or sys.argv[1:2] in (["-h"], ["--help"]):
        sys.exit(f"{__doc__}\nVALUE_BYTES are {', '.join(map(str, LOADS))}.")
    programs = Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve()
    if sys.argv[2:]:
        sys.exit(not main(programs, [*map(int, sys.argv[2:])]))
    with record.record_output("amplification", "Write amplification by three instruments", "perf/amplification/run.py"):
        all_hold = main(programs, [*LOADS])
    sys.exit(not all_hold)
