#!/usr/bin/env python3
"""Writes the results of run.sh and checks them: table.py DIRECTORY FILE PROFILE."""

import csv
import json
import os
import sys
from pathlib import Path
from statistics import median

sys.path.insert(0, os.path.join(os.path.dirname(__file__), os.pardir))
from machine import build, processor

DIRECTORY, OUT, PROFILE = sys.argv[1:]


def read(name):
    return Path(DIRECTORY, name).read_text(encoding="utf-8").splitlines()


def runs(name):
    return [json.loads(line) for line in read(name + ".json")]


def row(*cells):
    return "| " + " | ".join(cells) + " |"


def header(*cells):
    return [row(*cells), "|---" * len(cells) + "|"]


def check(holds):
    return "holds" if holds else "MISSED"


def agreement():
    lines = [
        "One connection and one request at a time against the node's RESP port, in microseconds;"
        f" medians of {len(runs('get'))} turns, and their range; the two tools write at the same time."
        " redis-benchmark reports the upper end"
        " of buckets of 8 us, so the ratio uses our figures rounded in the same way.",
        "",
    ]
    lines += header("", "coronet bench", "rounded", "redis-benchmark", "ratio", "within 10 %")
    for op, command in (("get", "GET"), ("put", "SET")):
        peer = [line for line in csv.DictReader(read("peer.csv")) if line["test"] == command]
        for percentile in ("p50", "p99"):
            ours = [run[op]["service_us"][percentile] for run in runs(op)]
            theirs = [float(line[percentile + "_latency_ms"]) * 1000 for line in peer]
            rounded = median(micros // 8 * 8 + 7 for micros in ours)
            ratio = rounded / median(theirs)
            ours, theirs = (f"{median(x):.0f} ({min(x):.0f} to {max(x):.0f})" for x in (ours, theirs))
            verdict = check(abs(ratio - 1) <= 0.1) if percentile == "p99" else ""
            lines.append(row(f"{command} {percentile}", ours, f"{rounded:.0f}", theirs, f"{ratio:.2f}", verdict))
    return lines


def comparison():
    text = read("compare.txt")
    verdict = check(any(line.startswith(("verdict: no difference", "verdict: inconclusive")) for line in text))
    return [f"YCSB C, five runs a side, in turn. No change is shown: {verdict}.", ""] + ["    " + line for line in text]


def overhead():
    lines = header("YCSB C", "throughput", "generator CPU per request", "node CPU per request")
    for name, title in (("a", "50 connections x 16 deep"), ("single", "50 connections x 1 deep")):
        rate = median(run["throughput"] for run in runs(name))
        cpu = (median(run[who]["micros_per_request"] for run in runs(name)) for who in ("generator", "server"))
        lines.append(row(title, f"{rate:,.0f}/s", *(f"{micros:.2f} us" for micros in cpu)))
    (run,) = runs("open")
    lag = run["send_lag_us"]
    return lines + ["", f"Send lag of an open loop at {run['rate']:,.0f}/s: p50 {lag['p50']:.2f} us, p99 {lag['p99']:.2f} us."]


def failures():
    lines = header("YCSB B", "first 2 s", "last 2 s", "failed requests", "events", "continues and reports")
    for name, title in (("one", "one node, killed and started again"), ("three", "three nodes, one killed")):
        (run,) = runs(name)
        rates = [sample["throughput"] for sample in run["series"]]
        errors = ", ".join(f"{count} {kind}" for kind, count in run["errors"].items())
        events = ", ".join(f"{event['what']} at {event['at']:.1f} s" for event in run["events"])
        verdict = check(rates[-1] > 0 and "connection-lost" in errors and events)
        lines.append(row(title, f"{median(rates[:4]):,.0f}/s", f"{median(rates[-4:]):,.0f}/s", errors, events, verdict))
    return lines


def main():
    lines = ["# The benchmark tool, measured", "", f"- {processor()}", f"- {build()}"]
    lines.append(f"- `perf/bench/run.sh`, {PROFILE} build; 10,000 keys, 1,000 byte values, durable writes")
    for title, section in (
        ("Beside redis-benchmark", agreement),
        ("One binary against itself", comparison),
        ("Overhead", overhead),
        ("A node is killed", failures),
    ):
        lines += ["", f"## {title}", ""] + section()
    text = "\n".join(lines) + "\n"
    Path(OUT).write_text(text, encoding="utf-8")
    print(f"{text}\nwritten to {OUT}")
    sys.exit("MISSED" in text)


main()
