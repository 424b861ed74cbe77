#!/usr/bin/env python3
"""Measures Coronet and its peers in turn with the same generator, and writes a report in Markdown.

    perf/peers/run.py sustained [DIR]  data of 20 times the cache: Kvrocks on one node, Cassandra on three; 30 minutes
    perf/peers/run.py kvrocks [DIR]    only the first half of that; 9 minutes
    perf/peers/run.py one [DIR]      one node: Valkey, Kvrocks, the floor; about 6 minutes
    perf/peers/run.py three [DIR]    three nodes: Cassandra, the floor; up to 13 minutes
    perf/peers/run.py redis [DIR]    one node: bare io_uring responder, Redis; memcached and Garnet if on PATH
    perf/peers/run.py etcd [DIR]     three nodes: etcd, Redis with a replica and WAIT
    perf/peers/run.py ycsb [DIR]     three nodes: YCSB A and B beside Cassandra; about 8 minutes
    perf/peers/run.py ordered [DIR]  three nodes: ordered and conditional writes beside Cassandra and etcd; 7 minutes
    perf/peers/run.py resp [DIR]     one node: GET over RESP beside Valkey

DIR (target/release) has coronetd and coronet. The peers are installed into target/peers by micromamba;
Cassandra also needs mvn and Java 17. The report is printed and replaces perf/results/peers-MODE.md.
A failed request or a miss ends the run with exit code 1; a missed aim does not.

Environment variables: ROUNDS (1; 3 for the last five modes), TIME_FACTOR (1; multiplies warm-up and measurement),
KEYS (20000; for `ordered`), CACHE_MIB (32; per node, with ten times as much data; for `sustained` 6, with twenty times as much),
SETTLE_LIMIT (3m; for each of 3 attempts to settle a store in `sustained`), JIT_SECONDS (120, for `ordered` 180; most additional warm-up per start of
Cassandra), EXAMPLES (a directory with bare_responder and bare_replica; without it and DIR/examples, cargo
builds them), SCRATCH (/var/tmp; a directory on the disk to measure), SERVER_CPU (0), LOAD_CPU (1),
PORT (17000; up to PORT + 22 are used).
"""

import collections
import os
import pathlib
import shutil
import signal
import sys
from functools import partial

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(REPOSITORY / "perf"))
import install
import machine
import ordered
import servers
import stores
import sustained
import ycsb
from report import CORONET, Aim, format_report
from servers import LOAD_CPU, run_bench

ROUNDS = int(os.environ.get("ROUNDS", 3))
TIME_FACTOR = float(os.environ.get("TIME_FACTOR", 1))
BUILD_COMMAND = "cargo build --release -p coronet-server -p coronet-tools --bin coronetd --bin coronet"

Load = collections.namedtuple("Load", "operation read_percent warmup seconds")
GET = Load("GET", 100, 1, 2)
# Coronet caches flushed rows only as they are read: that takes about a million reads of 100,000 keys.
ROW_CACHE_GET = Load("GET", 100, 7, 2)
MEMORY_PUT = Load("PUT", 0, 1, 2)
# Long enough to include compactions and rewrites of the AOF.
DISK_PUT = Load("PUT", 0, 5, 6)

# `start` takes a `servers.Server`.
Subject = collections.namedtuple("Subject", "name start loads")
Comparison = collections.namedtuple("Comparison", "title shape programs subjects notes aims")

BARE = "bare io_uring responder"
REDIS = "Redis, no AOF"
REDIS_EVERYSEC = "Redis, appendfsync everysec"
REDIS_ALWAYS = "Redis, appendfsync always"
ETCD = "etcd"
AOF_NOTE = "The CPU time of Redis excludes its AOF rewrites (child processes); that of Coronet includes compactions."


def plan_one_node(build, results):
    examples = install.find_examples(build)

    def start_bare_responder(server):
        servers.start_bare_responder(server, examples, results["GET"][CORONET][-1])

    subjects = [
        Subject(CORONET, partial(servers.start_coronet, build=build), [ROW_CACHE_GET, DISK_PUT]),
        Subject(BARE, start_bare_responder, [GET]),
        Subject(REDIS, servers.start_redis, [GET, MEMORY_PUT]),
        Subject(REDIS_EVERYSEC, partial(servers.start_redis, fsync="everysec"), [DISK_PUT]),
        Subject(REDIS_ALWAYS, partial(servers.start_redis, fsync="always"), [DISK_PUT]),
    ]
    programs = ["redis-server"]
    notes = ["Reads are cached. Coronet syncs each write before its reply, as only Redis with `always` does.", AOF_NOTE]
    if shutil.which("memcached"):
        subjects.append(Subject("memcached", servers.start_memcached, [GET, MEMORY_PUT]))
        programs.append("memcached")
    else:
        notes.append("memcached was not measured: it is not on PATH.")
    if garnet := servers.find_garnet():
        subjects.append(Subject("Garnet, no AOF", servers.start_garnet, [GET, MEMORY_PUT]))
        programs.append(garnet)
    else:
        notes.append("Garnet was not measured: neither `GarnetServer` nor `garnet-server` is on PATH.")
    return Comparison(
        title="One node beside its peers",
        shape="--connections 50 --depth 16 --keys 100000 --value-size 1024",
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


def plan_resp(build: pathlib.Path, _results: object) -> Comparison:
    address = f"127.0.0.1:{servers.PORT + 3}"

    def start_coronet(server: servers.Server) -> None:
        server.spawn(build / "coronetd", f"dev --data-dir data --port {servers.PORT} --resp {servers.PORT + 3}")
        server.wait_until(lambda: servers.is_listening(servers.PORT + 3), "Coronet does not serve RESP")
        server.options = server.load_options = f"--resp {address}"

    valkey = install.install_conda("valkey-server") / "bin/valkey-server"
    start_valkey = partial(stores.start_resp, program=valkey, options=stores.VALKEY_OPTIONS)
    return Comparison(
        title="GET over RESP beside Valkey",
        shape="--connections 50 --depth 16 --keys 100000 --value-size 1024",
        programs=[valkey],
        subjects=[Subject(CORONET, start_coronet, [ROW_CACHE_GET]), Subject("Valkey", start_valkey, [GET])],
        notes=["Reads are cached."],
        aims=[Aim("GET", "requests per CPU second", "Valkey", "at least", 1.3)],
    )


def check_requirements(build):
    for binary in ("coronetd", "coronet"):
        if not (build / binary).exists():
            sys.exit(f"{build / binary} is missing: run `{BUILD_COMMAND}`")
    if len({int(servers.SERVER_CPU), int(LOAD_CPU)} & os.sched_getaffinity(0)) < 2:
        sys.exit("the server and the generator need a CPU each: set SERVER_CPU and LOAD_CPU")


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


def compare_with_aims(mode, build):
    results = collections.defaultdict(lambda: collections.defaultdict(list))
    comparison = MODES[mode](build, results)
    for program in comparison.programs:
        install.add_to_path(program)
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
    return format_report(comparison.title, facts, results, comparison.aims)


def main(mode, build):
    check_requirements(build)
    report = COMPARISONS[mode](mode, build)
    print(report)
    (REPOSITORY / f"perf/results/peers-{mode}.md").write_text(report + "\n")


MODES = {"redis": plan_one_node, "etcd": plan_three_nodes, "resp": plan_resp}
COMPARISONS = {
    "sustained": sustained.compare,
    "kvrocks": sustained.compare,
    "ycsb": ycsb.compare,
    "ordered": ordered.compare,
    **dict.fromkeys(MODES, compare_with_aims),
    **dict.fromkeys(stores.MODES, stores.compare),
}

if __name__ == "__main__":
    if len(sys.argv) not in (2, 3) or sys.argv[1] not in COMPARISONS:
        sys.exit(__doc__)
    # An exception, unlike the default action, stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    main(sys.argv[1], pathlib.Path(sys.argv[2]).resolve() if sys.argv[2:] else REPOSITORY / "target/release")
