"""Prints the results of run.sh. Arguments: their directory, and a description of the setup."""

import json
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent.parent))
import machine

PHASES = ("peak", "overload", "recovery")


def find_p99_ms(run):
    """Returns the worse p99 of reads and writes, from the send time of those that succeeded."""
    return max((run[op]["service_us"]["p99"] for op in ("get", "put") if run[op]), default=0) / 1000


def find_recovery(run):
    """Returns the end of the last second with errors or less than 90 % of the offered rate."""
    seconds = [s for s in run["series"] if s["seconds"] > 0.9]
    bad = [s for s in seconds if s["errors"] or s["throughput"] < 0.9 * run["rate"]]
    if not bad:
        return "at once"
    return "not within the run" if bad[-1] is seconds[-1] else f"after {bad[-1]['at']:.0f} s"


def print_nodes(directory, nodes):
    runs = {phase: json.loads((directory / f"{nodes}-{phase}.json").read_text()) for phase in PHASES}
    peak = runs["peak"]
    print(f"\n## N = {nodes}, {peak['read_percent']} % reads of 1 KiB, {peak['connections']} connections\n")
    print("| phase | offered/s | answered/s | goodput/s | p99, ms | peak memory, MiB | errors |")
    print("|---|---|---|---|---|---|---|")
    for phase, run in runs.items():
        offered = f"{run['rate']:,.0f}" if run["rate"] else "closed loop"
        mib = int((directory / f"{nodes}-{phase}.kib").read_text()) // 1024
        errors = "; ".join(f"{kind}: {count:,}" for kind, count in run["errors"].items())
        print(
            f"| {phase} | {offered} | {run['requests'] / run['seconds']:,.0f} | {run['throughput']:,.0f} "
            f"| {find_p99_ms(run):.0f} | {mib} | {errors} |"
        )
    share = 100 * runs["overload"]["throughput"] / peak["throughput"]
    print(f"\nGoodput under overload: {share:.0f} % of the peak (target: 80 %).")
    print(f"Recovered {find_recovery(runs['recovery'])} (target: 10 s).")


def main():
    directory = Path(sys.argv[1])
    print(f"# Overload\n\n- {machine.processor()}; {machine.build()}")
    print(f"- {sys.argv[2]}; repeat with `perf/overload/run.sh`")
    print("- A connection holds 1,024 unanswered requests; offered ones beyond that stay unsent")
    for path in sorted(directory.glob("*-peak.json")):
        print_nodes(directory, path.name.split("-")[0])


main()
