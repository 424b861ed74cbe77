#!/usr/bin/env python3
"""Counts instructions, allocations and system calls per request, and compares them with `baseline.json`.

    perf/counts/run.py [--update] [DIR]

Exits with code 1 if a count has grown beyond its tolerance; --update records the new counts instead.
DIR (target/release) has coronetd, coronet and coronet-sim. Needs valgrind, strip, and `perf` with the right
to count tracepoints. Environment variable: PORT (16020). Takes about eight minutes.

Instructions and allocations are those of simulated nodes under callgrind, without the simulator's own. They
depend on the compiler and the instruction set, but not on the speed or load of the machine. System calls are
those of real nodes under a pipelined load; they vary with the size of the batches.
"""

import json
import pathlib
import re
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import start_nodes

BASELINE = pathlib.Path(__file__).with_name("baseline.json")
# By name: nodes, percentage of reads, whether the keys exist.
REQUESTS = {
    "GET hit": (1, 100, True),
    "GET miss": (1, 100, False),
    "durable PUT": (1, 0, True),
    "quorum GET": (3, 100, True),
    "quorum PUT": (3, 0, True),
}
# The same requests on data of 20 times the cache. They are only simulated.
COLD_REQUESTS = {"cold quorum GET": "quorum GET", "cold quorum PUT": "quorum PUT"}
COLD_OPTIONS = "--keys 5000 --cache 256KiB --memtable 512KiB"
# The same in a linearizable keyspace, likewise.
ORDERED_REQUESTS = {"ordered PUT": "quorum PUT"}
ORDERED_OPTIONS = "--keys 50000 --linearizable"
# The same as commands of Redis clients, likewise.
ALONE = "--connections 1 --depth 1"
REDIS_REQUESTS = {
    "Redis GET": ("GET hit", "--keys 1000 --redis strings"),
    "Redis SET": ("durable PUT", "--keys 1000 --redis strings"),
    "HSET among 10,000 fields": ("durable PUT", f"--keys 1 --empty --value-size 20 --redis hashes {ALONE}"),
    "EXPIRE of 60 kB": ("durable PUT", f"--keys 10 --value-size 60000 --redis extensions {ALONE}"),
    "EVAL of a rate limiter": ("durable PUT", f"--keys 10 --empty --redis scripts {ALONE}"),
}
# A count fails above this factor of its baseline, plus the rounding of the baseline.
TOLERANCES = {"instructions": 1.02, "allocations": 1.02, "system calls": 2}
ROUNDING = 0.01
# Entering one of these functions starts or stops the count. The last is the simulator's, called by the node.
TOGGLES = ["*::run_node_turn", "*::poll_task", "<*SimNodeEnv as *NodeEnv>::send"]
ALLOCATORS = re.compile(r"^fn=.*__rust_(?:alloc|alloc_zeroed|realloc)\n(?:.*\n)*?0x\w+ \d+ (\d+)", re.MULTILINE)


def count_allocations(profile):
    """Sums the runs of each allocator's first instruction. Callgrind's counts of calls ignore TOGGLES."""
    counts = ALLOCATORS.findall(profile)
    if not counts:
        sys.exit("callgrind has not found the functions of ALLOCATORS: update their names")
    return sum(map(int, counts))


def count_simulated(simulator, nodes, read_percent, has_keys, options="--keys 1000"):
    profile = simulator.with_name("profile")
    callgrind = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={profile}"]
    callgrind += ["--dump-instr=yes", "--compress-strings=no", "--compress-pos=no"]
    callgrind += ["--zero-before=*::measure_window", *(f"--toggle-collect={name}" for name in TOGGLES)]
    load = f"load --json --nodes {nodes} --control-cores 0 {options} --millis 100 --read-percent {read_percent}"
    command = [*callgrind, simulator, *load.split(), *([] if has_keys else ["--empty"])]
    window = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
    if window["failed"] or window["misses"] != (0 if has_keys else window["requests"]):
        sys.exit(f"`coronet-sim {load}` has not served the intended requests: {window}")
    text = profile.read_text()
    instructions = int(re.search(r"^totals: (\d+)", text, re.MULTILINE)[1])
    if not all(f"::{name}\n" in text for name in ("run_node_turn", "poll_task")[: 1 if read_percent else 2]):
        sys.exit("callgrind has not found the functions of TOGGLES: update their names")
    return {
        "instructions": round(instructions / window["requests"]),
        "allocations": round(count_allocations(text) / window["requests"], 2),
    }


def count_system_calls(nodes, read_percent, has_keys):
    options = f"--read-percent {read_percent} --seconds 3" + ("" if has_keys else " --prefix absent:")
    perf = ["perf", "stat", "--field-separator", ",", "--event", "raw_syscalls:sys_enter", "--pid", ",".join(nodes.pids)]
    run = subprocess.run([*perf, *nodes.build_bench(options)], capture_output=True, check=True, text=True)
    report = json.loads(run.stdout)
    calls = int(run.stderr.splitlines()[-1].partition(",")[0])
    return round(calls / (report["throughput"] * report["seconds"]), 3)


def count_requests(build):
    counts = {}
    with tempfile.TemporaryDirectory() as scratch:
        # Valgrind reads debug information slowly.
        simulator = pathlib.Path(scratch, "coronet-sim")
        subprocess.run(["strip", "--strip-debug", "-o", simulator, build / "coronet-sim"], check=True)
        for name, request in REQUESTS.items():
            counts[name] = count_simulated(simulator, *request)
        for name, cached in COLD_REQUESTS.items():
            counts[name] = count_simulated(simulator, *REQUESTS[cached], COLD_OPTIONS)
        for name, plain in ORDERED_REQUESTS.items():
            counts[name] = count_simulated(simulator, *REQUESTS[plain], ORDERED_OPTIONS)
        for name, (binary, options) in REDIS_REQUESTS.items():
            counts[name] = count_simulated(simulator, *REQUESTS[binary], options)
    for count in (1, 3):
        with start_nodes(build, count) as nodes:
            for name, (_, *load) in filter(lambda item: item[1][0] == count, REQUESTS.items()):
                counts[name]["system calls"] = count_system_calls(nodes, *load)
    return counts


def main(arguments):
    directories = [argument for argument in arguments if argument != "--update"]
    counts = count_requests(pathlib.Path(directories[0] if directories else "target/release").resolve())
    if "--update" in arguments:
        BASELINE.write_text(json.dumps(counts, indent=2) + "\n")
    baseline = json.loads(BASELINE.read_text())
    print("Per request, over all nodes; in brackets the baseline. Values have 1 KiB unless a row names a size.\n")
    print("| request |", " | ".join(TOLERANCES), "|\n|---|---|---|---|")
    grown = []
    for name, figures in counts.items():
        print("|", name, "|", " | ".join(f"{count} ({baseline[name][kind]})" for kind, count in figures.items()), "|")
        for kind, count in figures.items():
            if count > baseline[name][kind] * TOLERANCES[kind] + ROUNDING:
                grown.append(f"{kind} per {name}")
    if grown:
        sys.exit(f"these counts have grown: {', '.join(grown)}; find the cause, or accept it with --update")


if __name__ == "__main__":
    main(sys.argv[1:])
