"""The mode `ordered`: ordered and conditional writes on three nodes, beside those of Cassandra and etcd."""

import os
import signal
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import cassandra
import install
import machine
import servers
from loads import SECONDS, TIME_FACTOR, VALUE_BYTES, Figures, Load, Runner, Shapes
from report import format_table
from tables import UNSETTLED, compute_medians, format_millis

ROUNDS = int(os.environ.get("ROUNDS", 3))
KEYS = int(os.environ.get("KEYS", 20_000))
# Longer than in the other modes: the code of a transaction runs only some hundred times per second until compiled.
JIT_SECONDS = float(os.environ.get("JIT_SECONDS", 180))
SHAPES = Shapes("--connections 24 --depth 8", "--connections 48 --depth 1")
# Under contention, Paxos v2 ends some transactions in doubt. In sequence, no key has two writes in flight.
DATA = f"--keys {KEYS} --value-size {VALUE_BYTES} --distribution sequential --read-percent 0 --timeout 60"
LOADS = {
    "pipelined": Load("PUT", is_cached=True, is_pipelined=True),
    "alone": Load("PUT", is_cached=True, is_pipelined=False),
}
# Until then a new node of Coronet also pays for new memory and WAL segments.
AGING_SECONDS = 6
CASSANDRA_SETTINGS: dict[str, object] = {"paxos_variant": "v2", "cas_contention_timeout": "10s"}


@dataclass(frozen=True)
class Write:
    name: str
    is_conditional: bool
    # Only for Coronet.
    keyspace: str | None = None


@dataclass(frozen=True)
class Store:
    name: str
    start: Callable[[servers.Server], None]
    writes: list[Write]
    # Multiplies `SECONDS`.
    time_share: float = 1 / 3
    check: Callable[[servers.Server], None] | None = None


ORDERED_PUT = Write("PUT in a linearizable keyspace", is_conditional=False, keyspace="ordered")
CONDITIONAL_PUT = Write("PUT if present", is_conditional=True, keyspace="default")

# By write and name of the load: the figures of each turn.
type Results = dict[tuple[Write, str], list[Figures]]


class WriteRunner(Runner):
    def __init__(self, build: Path, server: servers.Server, store: Store, write: Write) -> None:
        super().__init__(build, server, SHAPES)
        self.jit_seconds_left = JIT_SECONDS
        self.time_factor = TIME_FACTOR * store.time_share
        self.options = f"{server.options} {DATA}" + (f" --keyspace {write.keyspace}" if write.keyspace else "")
        self.condition = "--if-present" if write.is_conditional else ""

    def store_keys(self) -> None:
        servers.run_bench(self.build, self.server, f"{SHAPES.pipelined} {self.options} --load-only")

    def format_options(self, load: Load, seconds: float) -> str:
        shape = SHAPES.pipelined if load.is_pipelined else SHAPES.single
        return f"{shape} {self.options} {self.condition} --seconds {seconds * self.time_factor}"


def start_coronet(server: servers.Server, build: Path) -> None:
    servers.start_coronet(server, build, nodes=3)
    # A conditional write takes no W and no durability; the defaults are a majority and a sync.
    server.options = "--strict"
    create = f"--addr {servers.ADDRESS} keyspace create {ORDERED_PUT.keyspace} --linearizable"
    server.wait_until(lambda: servers.has_succeeded(build / "coronet", create), f"`coronet {create}` failed")
    servers.run_bench(build, server, f"{SHAPES.pipelined} {DATA} --seconds {AGING_SECONDS * TIME_FACTOR}", False)


def start_cassandra(server: servers.Server, peer: cassandra.Cassandra) -> None:
    # Its data is not used again, and an orderly stop takes 15 s.
    server.stop_signal = signal.SIGKILL
    peer.start(server, commit_log="batch")


def measure_store(build: Path, store: Store) -> Results:
    results: Results = {}
    with servers.Server() as server:
        print(f"{store.name}: starting", file=sys.stderr)
        store.start(server)
        runners = {write: WriteRunner(build, server, store, write) for write in store.writes}
        for runner in runners.values():
            runner.store_keys()
        if store.check:
            store.check(server)
        for _ in range(ROUNDS):
            for name, load in LOADS.items():
                for write, runner in runners.items():
                    figures = runner.measure(load)
                    results.setdefault((write, name), []).append(figures)
                    progress = f"{figures.throughput:,.0f}/s, {figures.cpu_micros:,.1f} us"
                    print(f"{store.name}: {write.name}, {name}: {progress}", file=sys.stderr)
    return results


def format_results(stores: list[Store], results: Results) -> str:
    medians = {key: compute_medians(turns) for key, turns in results.items()}
    rows = []
    for load in LOADS:
        for store in stores:
            for write in store.writes:
                figures = medians[write, load]
                ours = medians[CONDITIONAL_PUT if write.is_conditional else ORDERED_PUT, load]
                rates = [1e6 / turn.cpu_micros for turn in results[write, load]]
                rows.append(
                    [
                        load,
                        store.name,
                        write.name,
                        f"{1e6 / figures.cpu_micros:,.0f}{'' if figures.has_jit_settled() else UNSETTLED}",
                        f"{min(rates):,.0f} to {max(rates):,.0f}",
                        f"{figures.cpu_micros / ours.cpu_micros:.1f}",
                        format_millis(figures.p99_micros),
                        f"{figures.server_percent:.0f} %",
                    ]
                )
    heads = ["load", "store", "write", "requests per CPU second", "least to most", "ours / theirs", "p99"]
    return str(format_table([*heads, "server busy"], rows))


def compare(mode: str, build: Path) -> str:
    """Returns the report."""
    install.add_to_path("etcd")
    peer = cassandra.Cassandra(CASSANDRA_SETTINGS)
    stores = [
        Store("Coronet", partial(start_coronet, build=build), [ORDERED_PUT, CONDITIONAL_PUT]),
        Store("etcd", servers.start_etcd, [Write("Put", False), Write("Txn: Put if the key exists", True)]),
        Store(
            "Cassandra",
            partial(start_cassandra, peer=peer),
            [Write("`UPDATE ... IF EXISTS`", True)],
            time_share=2 / 3,
            check=cassandra.check_replication,
        ),
    ]
    times = ", ".join(f"{SECONDS['PUT'][1] * store.time_share * TIME_FACTOR:g} s for {store.name}" for store in stores)
    facts = [
        f"{machine.processor()}; load average before the run: {os.getloadavg()[0]:.1f}",
        f"{machine.output(build / 'coronetd', '--version')}; {machine.build()}",
        f"`perf/peers/run.py {mode}`: closed loops after a warm-up; medians of {ROUNDS} turns of one start ({times})",
        f"Pipelined is `{SHAPES.pipelined}`, alone `{SHAPES.single}`. The p99 is that of the peak rate.",
        f"{KEYS:,} cached values of 1 KiB are overwritten in sequence, so writes do not contend and every condition"
        " holds. *Ours / theirs* compares a conditional write with Coronet's conditional one, and etcd's Put with the"
        " PUT in a linearizable keyspace.",
        f"All nodes of a store share CPU {servers.SERVER_CPU}; the generator has CPU {servers.LOAD_CPU}. Each store"
        " has three copies, and syncs its log before the reply.",
        f"{machine.output('etcd', '--version').splitlines()[0]}; all requests go to the leader.",
        "Cassandra runs Paxos v2, which its documentation recommends, at SERIAL with commits at QUORUM. Its commit"
        " log is `batch`. Commits at ANY would need `paxos_state_purging: repaired` and regular repairs, and are not"
        " measured.",
        f"Cassandra is warmed up for at most {JIT_SECONDS:g} s more. The time of its JIT compilers is not counted;"
        f"{UNSETTLED} marks a figure for which they had not settled.",
        *peer.describe(),
    ]
    results: Results = {}
    for store in stores:
        results |= measure_store(build, store)
    setup = "\n".join(f"- {fact}" for fact in facts)
    return "\n\n".join(
        ["# Ordered writes beside Cassandra and etcd", format_results(stores, results), "## Setup", setup]
    )
