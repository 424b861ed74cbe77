"""Requests on data in memory: one node beside Valkey, and three beside Cassandra and etcd."""

import os
import signal
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import cassandra
import install
import servers
from report import UNSETTLED, Comparison, Part, Rates

KEYS = 20_000
JIT_SECONDS = float(os.environ.get("JIT_SECONDS", 150))
# The JIT has settled once its compilers take less than this share of the server's CPU time.
SETTLED_JIT_SHARE = 0.1
# Under contention, Paxos v2 ends some transactions in doubt. In sequence, no key has two writes in flight.
DATA = f"--keys {KEYS} --value-size 1024 --distribution sequential --timeout 60"
ONE_SHAPE = "--connections 50 --depth 16"
THREE_SHAPE = "--connections 24 --depth 8"
WARMUP_SECONDS = 2
SECONDS = 5
# Until then a new node also pays for new memory and WAL segments.
AGING_SECONDS = 6
# Without a value, --save disables snapshots.
VALKEY_OPTIONS = "--appendonly yes --appendfsync always --io-threads 1 --save"
CASSANDRA_SETTINGS: dict[str, object] = {"paxos_variant": "v2", "cas_contention_timeout": "10s"}

# The requests, as options of `coronet bench`.
GET = "--read-percent 100 --check"
PUT = "--read-percent 0"
CONDITIONAL_PUT = f"{PUT} --if-present"
ORDERED_PUT = f"{PUT} --keyspace ordered"


@dataclass(frozen=True)
class Store:
    name: str
    start: Callable[[servers.Server], None]
    requests: list[str]


def run_load(build: Path, server: servers.Server, options: str, is_measured: bool) -> tuple[float, float]:
    """Returns the requests per CPU second without the JIT compilers, and the share of those in the CPU time."""

    def read_seconds() -> tuple[float, float]:
        return sum(map(servers.read_cpu_seconds, server.pids)), cassandra.read_compiler_seconds(server.pids)

    cpu_before, jit_before = read_seconds()
    seconds = SECONDS if is_measured else WARMUP_SECONDS
    report = servers.run_bench(build, server, f"{options} --seconds {seconds}", is_measured)
    cpu_after, jit_after = read_seconds()
    jit_share = (jit_after - jit_before) / (cpu_after - cpu_before)
    return 1e6 / (report["server"]["micros_per_request"] * (1 - jit_share)), jit_share


def measure_request(build: Path, server: servers.Server, options: str, rounds: int) -> Rates:
    """Before each turn, the warm-up of a JVM is repeated until its JIT has settled or `JIT_SECONDS` have passed."""
    deadline = time.monotonic() + JIT_SECONDS
    turns = []
    for _ in range(rounds):
        while run_load(build, server, options, False)[1] > SETTLED_JIT_SHARE and time.monotonic() < deadline:
            pass
        turns.append(run_load(build, server, options, True))
    return Rates([rate for rate, _ in turns], all(share <= SETTLED_JIT_SHARE for _, share in turns))


def measure_store(build: Path, store: Store, shape: str, rounds: int) -> dict[str, Rates]:
    results = {}
    with servers.Server() as server:
        store.start(server)
        common = f"{shape} {server.options} {DATA}"
        servers.run_bench(build, server, f"{common} --load-only")
        servers.run_bench(build, server, f"{common} {PUT} --seconds {AGING_SECONDS}", is_measured=False)
        for request in store.requests:
            # The compactions after earlier writes are no cost of this request.
            server.wait_until_idle()
            results[request] = measure_request(build, server, f"{common} {request}", rounds)
            print(f"{store.name}, `{request}`: {results[request]}", file=sys.stderr)
    return results


def start_coronet_cluster(server: servers.Server, build: Path) -> None:
    servers.start_coronet(server, build, nodes=3)
    create = f"--addr {servers.ADDRESS} keyspace create ordered --linearizable"
    server.wait_until(lambda: servers.has_succeeded(build / "coronet", create), f"`coronet {create}` failed")


def start_cassandra(server: servers.Server, peer: cassandra.Cassandra, build: Path) -> None:
    # Its data is not used again, and an orderly stop takes 15 s.
    server.stop_signal = signal.SIGKILL
    peer.start(server)
    servers.run_bench(build, server, f"{server.options} --keys 100 --timeout 60 --load-only")
    cassandra.check_replication(server)


def compare_one_node(build: Path, rounds: int) -> Part:
    program = install.install_conda("valkey-server") / "bin/valkey-server"
    name = f"Valkey {install.CONDA_VERSIONS['valkey-server']}"
    stores = [
        Store("Coronet", partial(servers.start_coronet, build=build), [GET, PUT]),
        Store(name, partial(servers.start_resp, program=program, options=VALKEY_OPTIONS), [GET, PUT]),
    ]
    ours, valkey = (measure_store(build, store, ONE_SHAPE, rounds) for store in stores)
    comparisons = [
        Comparison("one node, cached: write", ours[PUT], name, valkey[PUT]),
        Comparison("one node, cached: read", ours[GET], name, valkey[GET]),
    ]
    facts = [
        f"Cached: {KEYS:,} values in sequence, so writes do not contend. A turn has {SECONDS} s, and every store syncs"
        f" a write before the reply. One node gets `{ONE_SHAPE}`.",
        f"Valkey has `{VALKEY_OPTIONS} ''`. The child processes that rewrite its AOF are not counted.",
    ]
    return Part(comparisons, facts)


def compare_three_nodes(build: Path, rounds: int) -> Part:
    peer = cassandra.Cassandra(CASSANDRA_SETTINGS)
    etcd_name = f"etcd {install.CONDA_VERSIONS['etcd']}"
    start_etcd = partial(servers.start_etcd, program=install.install_conda("etcd") / "bin/etcd")
    stores = [
        Store("Coronet", partial(start_coronet_cluster, build=build), [GET, PUT, CONDITIONAL_PUT, ORDERED_PUT]),
        Store(etcd_name, start_etcd, [PUT, CONDITIONAL_PUT]),
        Store(peer.name, partial(start_cassandra, peer=peer, build=build), [GET, PUT, CONDITIONAL_PUT]),
    ]
    ours, etcd, theirs = (measure_store(build, store, THREE_SHAPE, rounds) for store in stores)
    comparisons = [
        Comparison("three nodes, cached: quorum write", ours[PUT], peer.name, theirs[PUT]),
        Comparison("three nodes, cached: quorum read", ours[GET], peer.name, theirs[GET]),
        Comparison("three nodes, cached: linearizable write", ours[ORDERED_PUT], etcd_name, etcd[PUT]),
        Comparison("three nodes, cached: conditional write", ours[CONDITIONAL_PUT], etcd_name, etcd[CONDITIONAL_PUT]),
        Comparison("three nodes, cached: conditional write", ours[CONDITIONAL_PUT], peer.name, theirs[CONDITIONAL_PUT]),
    ]
    facts = [
        f"Three nodes have three copies, strict quorums of two, and `{THREE_SHAPE}`. The condition is that the key"
        " exists. All requests to etcd go to its leader.",
        f"{peer.describe()} Conditional writes use Paxos v2, with commits at QUORUM.",
        f"Cassandra warms up for at most {JIT_SECONDS:g} s per kind of request. The time of its JIT compilers is not"
        f" counted;{UNSETTLED} marks a figure during which they took more than {SETTLED_JIT_SHARE:.0%}.",
    ]
    return Part(comparisons, facts)
