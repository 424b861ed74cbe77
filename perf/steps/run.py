#!/usr/bin/env python3
"""Divides the CPU time of a request among its steps, from a profile, and records a table.

    perf/steps/run.py [DIR]      DIR has a coronetd and a coronet; target/release by default

Needs `perf` and the right to profile the kernel. Use a release build: link-time optimization merges
the functions of different steps. Environment variable: PORT (16020). Takes about a minute.
"""

import collections
import pathlib
import re
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import LOADS, start_nodes
from record import record_output

# A function belongs to the first step that matches its name. [k] marks the kernel.
STEPS = {
    "copy and compare bytes": r"__mem(move|cpy|cmp|set)",
    "checksums and hashes": r"crc32c|coronet_crc|xxh|key_hash",
    "allocate": r"\] _?mi_|allocator|__rust_(de|re)?alloc|raw_vec",
    "parse and reply": r"coronet_net::(frame|codec)|object_view|causality::(resolve|context::encode)"
    r"|node::(reply|monitor)|shard::(intake|error|connections|requests::(outcome|read))",
    "route": r"shard::(requests::(dispatch|router)|context|Shard<|store::keyspaces|replica::(fence|admission))"
    r"|replica_sets|load_shedding|node::core",
    "apply and merge": r"causality|ring::(extensions|anti_entropy|collection|data_types)|node::shard",
    "flush and compact": r"lsm::(flush|compaction|output|table::writer|block::builder|read::(merge|loser|table_cursor))"
    r"|prefetch_after",
    "look up": r"lsm::(cache|read|table|block|version)|memtable::hash_index|Memtable::(get|prefetch)",
    "WAL, memtable, sums": r"coronet_lsm",
    "peer links": r"coronet_net::peer|cluster::(peers|coordination::(admission|.*inbound_request))",
    "quorum": r"ring::coordinate|node::(cluster|outbox)",
    "event loop and clock": r"server::rt|glommio|io_uring|clock_gettime|std::(time|sys|thread)|\] syscall",
    "kernel: clear new pages": r"\[k\] (init_pages|clear_page)",
    "kernel: sockets, files, scheduler": r"\[k\]",
    "other": r"",
}


def read_shares(profile):
    """Returns the share of the samples of each step."""
    command = ["perf", "report", "--input", profile, "--stdio", "--quiet", "--fields", "sample,sym"]
    samples = collections.Counter()
    for line in subprocess.run(command, capture_output=True, check=True, text=True).stdout.splitlines():
        if line.strip():
            step = next(step for step, pattern in STEPS.items() if re.search(pattern, line))
            samples[step] += int(line.split()[0])
    return {step: samples[step] / samples.total() for step in STEPS}


def profile_load(nodes, load):
    """Returns the microseconds per request of each step."""
    _, warmup, seconds = load
    with tempfile.TemporaryDirectory() as scratch:
        profile = f"{scratch}/profile"
        record = ["perf", "record", "--quiet", "--event", "cpu-clock", "--freq", "2000", "--output", profile]
        window = ["--delay", str(warmup * 1000), "--pid", ",".join(nodes.pids), "sleep", str(warmup + seconds)]
        with subprocess.Popen(record + window, stderr=subprocess.DEVNULL):
            micros = nodes.measure_cost(load)
        return {step: share * micros for step, share in read_shares(profile).items()} | {"all": micros}


def print_columns(columns: dict[str, dict[str, float]]) -> None:
    print("| step |", " | ".join(columns), "|")
    print("|---" * (len(columns) + 1) + "|")
    for step in [*STEPS, "all"]:
        print("|", step, "|", " | ".join(f"{column[step]:.2f}" for column in columns.values()), "|")


def main(build):
    columns = {}
    for count, loads in LOADS.items():
        with start_nodes(build, count) as nodes:
            columns |= {f"{count}: {name}": profile_load(nodes, load) for name, load in loads.items()}
    print("CPU of all nodes per request in microseconds. A heading starts with the number of nodes.\n")
    print_columns(columns)


if __name__ == "__main__":
    with record_output("steps", "The cost of a request by step"):
        main(pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else "target/release").resolve())
