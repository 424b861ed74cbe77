#!/usr/bin/env python3
"""Prints the JSON results of run.sh as Markdown. Arguments: their directory, a line of facts."""

import json
import pathlib
import statistics
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent))
from machine import build, output, processor

SUBJECTS = {
    "binary": "binary protocol",
    "resp": "RESP",
    "json": "HTTP, JSON",
    "raw": "HTTP, raw body",
    "redis": "Redis",
}


def main(directory, facts):
    print("# Cached GET by protocol\n")
    print(f"- {processor()}\n- {output('redis-server', '--version')}\n- {build()}")
    print(f"- 1024 byte values, 50 connections x 16 deep, servers on one core, {facts}, medians")
    print("- HTTP is driven by wrk, with values of plain text; the others by `coronet bench`")
    print("- repeat with `perf/front_ends/run.sh`\n")
    print("| | throughput | server CPU per request | all rounds |\n|---|---|---|---|")
    cost = {}
    for name, title in SUBJECTS.items():
        results = [json.loads(path.read_text()) for path in directory.glob(f"{name}-*.json")]
        costs = [result["server"]["micros_per_request"] for result in results]
        cost[name] = statistics.median(costs)
        rate = statistics.median(result["throughput"] for result in results)
        print(f"| {title} | {rate:,.0f}/s | {cost[name]:.2f} us | {min(costs):.2f} to {max(costs):.2f} us |")
    print("\n| ratio | measured | target |\n|---|---|---|")
    print(f"| requests per CPU second, RESP / Redis | {cost['redis'] / cost['resp']:.2f} | at least 1.5 |")
    for name in ("json", "raw"):
        print(f"| CPU per request, {SUBJECTS[name]} / binary | {cost[name] / cost['binary']:.2f} | at most 1.5 |")


if __name__ == "__main__":
    main(pathlib.Path(sys.argv[1]), sys.argv[2])
