#!/usr/bin/env python3
"""Measures Coronet and its peers in turn with the same generator, and prints a report in Markdown.

    perf/peers/run.py one [DIR]      one node: bare io_uring responder, Redis, memcached, Garnet if on PATH
    perf/peers/run.py three [DIR]    three nodes: etcd, Redis with a replica and WAIT

DIR (target/release) has coronetd, coronet and, for `one`, examples/bare_responder. Each mode takes about
four minutes. A failed request or a miss ends the run with exit code 1; a missed aim does not.

Environment variables: ROUNDS (3), TIME_FACTOR (1; multiplies warm-up and measurement), SCRATCH (/var/tmp;
a directory on the disk to measure), SERVER_CPU (0), LOAD_CPU (1), PORT (17000; up to PORT + 22 are used).
"""

import collections
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
from functools import partial

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(REPOSITORY / "perf"))
import machine
import servers
from report import CORONET, Aim, format_report

ROUNDS = int(os.environ.get("ROUNDS", 3))
TIME_FACTOR = float(os.environ.get("TIME_FACTOR", 1))
LOAD_CPU = os.environ.get("LOAD_CPU", "1")
BUILD_COMMAND = (
    "cargo build --release -p coronet-server -p coronet-tools --bin coronetd --bin coronet --example bare_responder"
)
DEBIAN_PACKAGES = {"redis-server": "redis-server", "memcached": "memcached", "etcd": "etcd-server"}

Load = collections.namedtuple("Load", "operation read_percent warmup seconds")
GET = Load("GET", 100, 1, 2)
# Coronet caches flushed rows only as they are read: that takes about a million reads of 100,000 keys.
ROW_CACHE_GET = Load("GET", 100, 7, 2)
MEMORY_PUT = Load("PUT", 0, 1, 2)
# Long enough to include compactions and rewrites of the AOF.
DISK_PUT = Load("PUT", 0, 5, 6)

# `start` takes a `servers.Server`.
Subject = collections.namedtuple("Subject", "name start loads")
Comparison = collections.namedtuple("Comparison", "title shape binaries programs subjects notes aims")

BARE = "bare io_uring responder"
REDIS = "Redis, no AOF"
REDIS_EVERYSEC = "Redis, appendfsync everysec"
REDIS_ALWAYS = "Redis, appendfsync always"
ETCD = "etcd"
AOF_NOTE = "The CPU time of Redis excludes its AOF rewrites (child processes); that of Coronet includes compactions."


def plan_one_node(build, results):
    def start_bare_responder(server):
        servers.start_bare_responder(server, build, results["GET"][CORONET][-1])

    subjects = [
        Subject(CORONET, partial(servers.start_coronet, build=build), [ROW_CACHE_GET, DISK_PUT]),
        Subject(BARE, start_bare_responder, [GET]),
        Subject(REDIS, servers.start_redis, [GET, MEMORY_PUT]),
        Subject(REDIS_EVERYSEC, partial(servers.start_redis, fsync="everysec"), [DISK_PUT]),
        Subject(REDIS_ALWAYS, partial(servers.start_redis, fsync="always"), [DISK_PUT]),
        Subject("memcached", servers.start_memcached, [GET, MEMORY_PUT]),
    ]
    programs = ["redis-server", "memcached"]
    notes = ["Reads are cached. Coronet syncs each write before its reply, as only Redis with `always` does.", AOF_NOTE]
    if garnet := servers.find_garnet():
        subjects.append(Subject("Garnet, no AOF", servers.start_garnet, [GET, MEMORY_PUT]))
        programs.append(garnet)
    else:
        notes.append("Garnet was not measured: neither `GarnetServer` nor `garnet-server` is on PATH.")
    return Comparison(
        title="One node beside its peers",
        shape="--connections 50 --depth 16 --keys 100000 --value-size 1024",
        binaries=["coronetd", "coronet", "examples/bare_responder"],
        programs=programs,
        subjects=subjects,
        notes=notes,
        aims=[
            Aim("GET", "CPU per request", BARE, "at most", 1.6),
            Aim("GET", "requests per CPU second", REDIS, "at least", 2.5),
            Aim("PUT", "CPU per request", REDIS_EVERYSEC, "at most", 1),
            Aim("PUT", "throughput", REDIS_ALWAYS, "at least", 2),
        ],
    )


def plan_three_nodes(build, _results):
    start_redis_pair = partial(servers.start_redis, has_replica=True)
    return Comparison(
        title="Three nodes beside their peers",
        shape="--connections 24 --depth 8 --keys 20000 --value-size 1024",
        binaries=["coronetd", "coronet"],
        programs=["etcd", "redis-server"],
        subjects=[
            Subject(CORONET, partial(servers.start_coronet, build=build, nodes=3), [GET, DISK_PUT]),
            Subject(ETCD, servers.start_etcd, [GET, DISK_PUT]),
            Subject("Redis, WAIT 1, everysec", partial(start_redis_pair, fsync="everysec"), [GET, DISK_PUT]),
            Subject("Redis, WAIT 1, always", partial(start_redis_pair, fsync="always"), [DISK_PUT]),
        ],
        notes=[
            "Coronet: N = 3, strict R = W = 2, durable writes. etcd: three members, linearizable reads, all requests"
            " to the leader. Both store three copies and sync two before the reply.",
            "Redis: a primary and one replica, so two copies; one WAIT per batch of writes; only the primary is read.",
            AOF_NOTE,
        ],
        aims=[Aim("PUT", "requests per CPU second", ETCD, "at least", 20), Aim("PUT", "p99", ETCD, "below", 1)],
    )


def check_requirements(comparison, build):
    for binary in comparison.binaries:
        if not (build / binary).exists():
            sys.exit(f"{build / binary} is missing: run `{BUILD_COMMAND}`")
    missing = [DEBIAN_PACKAGES[program] for program in comparison.programs if not shutil.which(program)]
    if missing:
        sys.exit(f"peers are missing: on Debian, run `apt-get install {' '.join(missing)}`")
    if len({int(servers.SERVER_CPU), int(LOAD_CPU)} & os.sched_getaffinity(0)) < 2:
        sys.exit("the server and the generator need a CPU each: set SERVER_CPU and LOAD_CPU")


def run_bench(build, server, options):
    """Returns the report of a run in which every measured request succeeded and every read found its key."""
    pids = ",".join(map(str, server.pids))
    arguments = f"--addr {servers.ADDRESS} bench --json --quiet --pin {LOAD_CPU} --server-pid {pids} {options}"
    command = ["taskset", "-c", LOAD_CPU, build / "coronet", *arguments.split()]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    if not run.stdout:
        server.fail(f"`coronet {arguments}` ended with code {run.returncode}: {run.stderr}")
    report = json.loads(run.stdout)
    problems = {
        "exit code": run.returncode,
        # Storing the keys is no measurement, and it repeats a refused write until it succeeds.
        "errors": "--load-only" not in options and report["errors"],
        "misses": report["get"] and report["get"]["missing"],
        "connection events": report["events"],
        "ended early": report["ended_early"],
        "a server process has ended": not report["server"],
    }
    if found := {name: problem for name, problem in problems.items() if problem}:
        server.fail(f"`coronet {arguments}` reports {found}")
    return report


def measure_subject(build, shape, subject):
    """Starts a server without data, stores all keys, and returns the report of each operation."""
    reports = {}
    with servers.Server() as server:
        subject.start(server)
        if server.load_options is not None:
            run_bench(build, server, f"{shape} {server.load_options} --load-only")
        if subject.loads[0].operation == "GET":
            # After the keys are stored, a server may still clear memory or compact; that is no cost of a read.
            server.wait_until_idle()
        for load in subject.loads:
            times = f"--warmup {load.warmup * TIME_FACTOR} --seconds {load.seconds * TIME_FACTOR}"
            options = f"{shape} {server.options} --read-percent {load.read_percent} {times}"
            reports[load.operation] = run_bench(build, server, options)
    return reports


def describe_version(program):
    version = machine.output(program, "--version").partition("\n")[0]
    return f"{pathlib.Path(program).name}: {version}"


def main(mode, build):
    results = {"GET": collections.defaultdict(list), "PUT": collections.defaultdict(list)}
    comparison = MODES[mode](build, results)
    check_requirements(comparison, build)
    facts = [
        f"{machine.processor()}; load average before the run: {os.getloadavg()[0]:.1f}",
        f"{describe_version(build / 'coronetd')}; {machine.build()}",
        *map(describe_version, comparison.programs),
        f"`perf/peers/run.py {mode}`: closed loop with `{comparison.shape}`, uniform keys; medians of {ROUNDS} rounds",
        f"All processes of a server share CPU {servers.SERVER_CPU}; the generator has CPU {LOAD_CPU}.",
        *comparison.notes,
    ]
    for number in range(1, ROUNDS + 1):
        for subject in comparison.subjects:
            for operation, report in measure_subject(build, comparison.shape, subject).items():
                results[operation][subject.name].append(report)
                print(f"round {number}, {subject.name}: {report['throughput']:,.0f} {operation}/s", file=sys.stderr)
    print(format_report(comparison.title, facts, results, comparison.aims))


MODES = {"one": plan_one_node, "three": plan_three_nodes}

if __name__ == "__main__":
    if len(sys.argv) not in (2, 3) or sys.argv[1] not in MODES:
        sys.exit(__doc__)
    # An exception, unlike the default action, stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    main(sys.argv[1], pathlib.Path(sys.argv[2]).resolve() if sys.argv[2:] else REPOSITORY / "target/release")
