"""Ordered and plain requests of cached data: two keyspaces of one cluster, in alternating turns."""

import contextlib
import itertools
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

from cluster import TRAILING_SECONDS, Cluster, start_clusters

VALUE_BYTES = 1024
REDIS_KEYS = 20_000
SETS = 32
SET_MEMBERS = 5_000
# Per set and turn. Each set starts below `SET_MEMBERS` and ends as far above.
ADDITIONS = 12
# Until then a new node also pays for new memory and WAL segments.
AGING_SECONDS = 6
WARMUP_SECONDS = 0.2
TURN_SECONDS = 0.6
REDIS_TURN_SECONDS = 0.3


@dataclass(frozen=True)
class Shape:
    connections: int
    depth: int

    def __str__(self) -> str:
        return f"--connections {self.connections} --depth {self.depth}"


PIPELINED = Shape(24, 8)
ALONE = Shape(48, 1)


@dataclass(frozen=True)
class Side:
    """The plain or the ordered half of a comparison."""

    cluster: Cluster
    is_ordered: bool

    @property
    def keyspace(self) -> str:
        return "ordered" if self.is_ordered else "default"

    @property
    def database(self) -> int:
        return 1 if self.is_ordered else 2


@dataclass(frozen=True)
class Costs:
    """CPU time of all nodes per request, in µs."""

    plain: float
    ordered: float
    ratio: float
    # The least and the greatest ratio of a turn.
    spread: tuple[float, float] | None = None


# A turn returns its µs per request. A load prepares a side for a number of turns.
type Turn = Callable[[], float]
type Load = Callable[[Side, int], Turn]

# A repeated seed would repeat the keys.
SEEDS = itertools.count(1)


def measure_cpu(cluster: Cluster, requests: int, send: Callable[[], None]) -> float:
    before = cluster.read_cpu_micros()
    send()
    time.sleep(TRAILING_SECONDS)
    return (cluster.read_cpu_micros() - before) / requests


@cache
def store_keys(side: Side) -> None:
    side.cluster.run_bench(side.keyspace, f"{PIPELINED} --load-only")


def prepare_binary(read_percent: int, shape: Shape, side: Side, _turns: int) -> Turn:
    store_keys(side)

    def run_turn(seconds: float = TURN_SECONDS) -> float:
        options = f"{shape} --read-percent {read_percent} --warmup {WARMUP_SECONDS} --seconds {seconds}"
        report = side.cluster.run_bench(side.keyspace, f"{options} --seed {next(SEEDS)}")
        return float(report["server"]["micros_per_request"])

    run_turn(WARMUP_SECONDS)
    return run_turn


@dataclass(frozen=True)
class RedisLoad:
    """Commands of valkey-benchmark. `{}` stands for the number of a stored key, or for a new key."""

    command: str
    shape: Shape
    # Creates the stored keys; None if each request has a new key.
    fill: str | None = None
    plain_command: str | None = None

    def __call__(self, side: Side, _turns: int) -> Turn:
        if self.fill:
            fill_database(side, self.fill)
        command = self.command if side.is_ordered else self.plain_command or self.command
        in_flight = self.shape.connections * self.shape.depth
        requests = 20 * in_flight

        def run_turn() -> float:
            nonlocal requests
            keys, name = (REDIS_KEYS, "__rand_int__") if self.fill else (2_000_000_000, f"{next(SEEDS)}:__rand_int__")
            options = f"-c {self.shape.connections} -P {self.shape.depth} -n {requests} -d {VALUE_BYTES} -r {keys}"
            send = partial(side.cluster.run_valkey_benchmark, side.database, f"{options} {command.format(name)}")
            micros = measure_cpu(side.cluster, requests, send)
            # The program reports no count for a run of fixed length. Whole pipelines make its count exact.
            requests = max(round(REDIS_TURN_SECONDS * 1e6 / micros / in_flight), 10) * in_flight
            return micros

        run_turn()
        return run_turn


@cache
def fill_database(side: Side, command: str) -> None:
    options = f"-c {PIPELINED.connections} -P {PIPELINED.depth} -n {REDIS_KEYS} -d {VALUE_BYTES} -r {REDIS_KEYS}"
    side.cluster.run_valkey_benchmark(side.database, f"{options} --sequential {command.format('__rand_int__')}")


def prepare_sadd(shape: Shape, side: Side, turns: int) -> Turn:
    """Each SADD adds a new member. valkey-benchmark cannot draw sets and members from different ranges."""
    sets = [f"set:{next(SEEDS)}" for _ in range(SETS)]
    numbers = itertools.count()
    with side.cluster.connect(side.database) as connection:
        size = SET_MEMBERS - ADDITIONS * (turns + 1) // 2
        for key in sets:
            connection.call(["SADD", key, *(f"{next(numbers):012}" for _ in range(size))], f":{size}")

    def run_turn() -> float:
        commands = [["SADD", key, f"{next(numbers):012}"] for key in sets * ADDITIONS]
        with contextlib.ExitStack() as stack:
            connections = [stack.enter_context(side.cluster.connect(side.database)) for _ in range(shape.connections)]

            def send() -> None:
                pipelines = itertools.batched(commands, shape.depth, strict=True)
                for wave in itertools.batched(pipelines, shape.connections, strict=True):
                    for connection, pipeline in zip(connections, wave, strict=True):
                        connection.send(pipeline)
                    for connection in connections:
                        connection.expect(":1", shape.depth)

            return measure_cpu(side.cluster, len(commands), send)

    run_turn()
    return run_turn


@contextlib.contextmanager
def start(builds: Sequence[Path], nodes: int) -> Iterator[list[Cluster]]:
    with start_clusters(builds, nodes, {}) as clusters:
        for cluster in clusters:
            for keyspace in ("ordered --linearizable", "db1", "db2 --r available --w available"):
                cluster.run_command(f"keyspace create {keyspace}")
            store_keys(Side(cluster, is_ordered=False))
            cluster.run_bench("default", f"{PIPELINED} --read-percent 0 --seconds {AGING_SECONDS}")
        yield clusters


def compare(clusters: Sequence[Cluster], load: Load, turns: int) -> list[Costs]:
    """Returns the medians of each cluster."""
    pairs = [(load(Side(cluster, False), turns), load(Side(cluster, True), turns)) for cluster in clusters]
    by_turn = [[(plain(), ordered()) for plain, ordered in pairs] for _ in range(turns)]
    return [summarize_turns(costs) for costs in zip(*by_turn, strict=True)]


def summarize_turns(costs: Sequence[tuple[float, float]]) -> Costs:
    ratios = [ordered / plain for plain, ordered in costs]
    plain, ordered = map(statistics.median, zip(*costs, strict=True))
    return Costs(plain, ordered, statistics.median(ratios), (min(ratios), max(ratios)))
