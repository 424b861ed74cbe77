#!/usr/bin/env python3
"""Compares ordered requests with plain ones, on three and five nodes. Exits with 1 if the last build misses an aim.

    .ci/install-valkey && perf/conditional/run.py [DIR...]
    perf/conditional/run.py OLD_DIR NEW_DIR --nodes 3 --rows 'put*,set'

Each DIR (target/release) has coronetd and coronet; the builds take turns. A run without options takes 5 minutes per
build and writes perf/results/conditional.md. Environment variable: PORT (16020); each build takes 100 ports.
"""

import argparse
import contextlib
import fnmatch
import signal
import sys
from collections.abc import Generator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
import cached
import on_disk
from cached import ALONE, PIPELINED, Costs, RedisLoad, Shape, prepare_binary, prepare_sadd
from cluster import CPUS, VALKEY_BENCHMARK
from local_nodes import KEYS
from record import record_output

NODES = [3, 5]
TURNS = 5
# More turns would take the sets too far from their size.
MAX_TURNS = 40
# Per key and replica. A block of 4 KiB is not aligned, so it lies in two pages of the disk.
MAX_READ_KIB = 8
SET = "SET key:{} __data__"
INCR = "INCR counter:{}"


@dataclass(frozen=True)
class CachedRow:
    request: str
    aim: float
    load: cached.Load


CACHED_ROWS = {
    "put": CachedRow("PUT, pipelined", 1.8, partial(prepare_binary, 0, PIPELINED)),
    "put-alone": CachedRow("PUT, alone", 1.8, partial(prepare_binary, 0, ALONE)),
    "get": CachedRow("GET, pipelined", 1.2, partial(prepare_binary, 100, PIPELINED)),
    "get-alone": CachedRow("GET, alone", 1.2, partial(prepare_binary, 100, ALONE)),
    "set": CachedRow("Redis SET, pipelined", 2, RedisLoad(SET, PIPELINED, fill=SET)),
    "incr": CachedRow("Redis INCR, pipelined", 2, RedisLoad(INCR, PIPELINED, fill=INCR)),
    "redis-get": CachedRow("Redis GET, pipelined", 1.3, RedisLoad("GET key:{}", PIPELINED, fill=SET)),
    "sadd": CachedRow("Redis SADD, pipelined", 2, partial(prepare_sadd, PIPELINED)),
    # With fewer connections than sets, no two additions share the work on a set.
    "sadd-alone": CachedRow("Redis SADD, alone", 2, partial(prepare_sadd, Shape(cached.SETS // 2, 1))),
    "set-nx": CachedRow("Redis SET NX of a new key, alone", 3, RedisLoad(f"{SET} NX", ALONE, plain_command=SET)),
    "get-absent": CachedRow("Redis GET of an absent key, alone", 3, RedisLoad("GET key:{}", ALONE)),
}
DISK_ROW = "disk"
DISK_AIM = 1.5
# The request, and the removal with the options of its keyspace.
LARGE_ROWS: dict[str, tuple[str, tuple[on_disk.Removal, str]]] = {
    "large-set": ("SET", (on_disk.replace_values, "")),
    "large-set-linearizable": ("SET in a linearizable keyspace", (on_disk.replace_values, "--linearizable")),
    "large-del": ("DEL", (on_disk.delete_values, "")),
    "large-flushdb": ("FLUSHDB", (on_disk.flush_database, "")),
    "large-truncate": ("`coronet truncate`", (on_disk.truncate_keyspace, "")),
}
ROWS = [*CACHED_ROWS, DISK_ROW, *LARGE_ROWS]

METHOD = f"""
## Method

- All nodes share one CPU and have one data core each; the client has another CPU. N = 3, and writes are synced.
- *Pipelined* is {PIPELINED.connections} connections with {PIPELINED.depth} requests in flight each. *Alone* is \
{ALONE.connections} connections with one; for SADD, {cached.SETS // 2}.
- PUT and GET: `coronet bench` on {KEYS:,} cached keys of 1 KiB, in a linearizable keyspace and in a default one. It \
sends each request to a replica of its key.
- Redis commands: a keyspace with default settings, and one at the level `available`; {cached.REDIS_KEYS:,} keys, \
values of 1 KiB. All go to one node, which on five nodes is no replica of 2/5 of the keys.
- SADD adds new members to {cached.SETS} sets of about {cached.SET_MEMBERS:,}. SET NX is compared with a plain SET.
- Both sides take {TURNS} turns. The table has medians, and in brackets the least and the greatest ratio of a turn.
- On disk: each node has 20 times its cache of {on_disk.CACHE_KIB} KiB. Each side has its own cluster, whose whole CPU \
time counts until its compactions have ended.
- Large values: {len(on_disk.LARGE_KEYS)} of 1 MB on disk for each row; the kernel's count until \
{on_disk.TRAILING_READ_SECONDS} s after the reply. The aim is one block, which lies in two pages."""


@dataclass(frozen=True)
class Plan:
    builds: list[Path]
    node_counts: list[int]
    rows: list[str]
    turns: int


def print_cells(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def print_head(title: str, *heads: str) -> None:
    print(f"## {title}\n")
    print_cells("row", "request", "nodes", "build", *heads, "aim")
    print("|---" * (len(heads) + 5) + "|")


def format_aim(figure: float, aim: float) -> str:
    return f"{aim:g}, {'met' if figure <= aim else '**missed**'}"


def measure_costs(plan: Plan, nodes: int) -> Generator[tuple[str, str, float, list[Costs]]]:
    """Yields name, request and aim of each row, with the costs of each build."""
    if rows := {name: row for name, row in CACHED_ROWS.items() if name in plan.rows}:
        with cached.start(plan.builds, nodes) as clusters:
            for name, row in rows.items():
                yield name, row.request, row.aim, cached.compare(clusters, row.load, plan.turns)
    if DISK_ROW in plan.rows:
        yield DISK_ROW, "PUT on disk, pipelined", DISK_AIM, on_disk.compare_overwrites(plan.builds, nodes, plan.turns)


def report_costs(plan: Plan) -> bool:
    """Returns whether the last build meets all aims."""
    are_aims_met = True
    print_head("CPU time of all nodes per request", "plain, µs", "ordered, µs", "ordered / plain")
    for nodes in plan.node_counts:
        with contextlib.closing(measure_costs(plan, nodes)) as rows:
            for name, request, aim, costs in rows:
                for build, cost in zip(plan.builds, costs, strict=True):
                    spread = " ({:.2f} to {:.2f})".format(*cost.spread) if cost.spread else ""
                    figures = f"{cost.plain:.1f}", f"{cost.ordered:.1f}", f"{cost.ratio:.2f}{spread}"
                    print_cells(name, request, nodes, build.name, *figures, format_aim(cost.ratio, aim))
                are_aims_met &= costs[-1].ratio <= aim
    return are_aims_met


def report_reads(plan: Plan) -> bool:
    """Returns whether the last build meets all aims."""
    are_aims_met = True
    rows = {name: row for name, row in LARGE_ROWS.items() if name in plan.rows}
    removals = [removal for _, removal in rows.values()]
    print_head("Reads from disk to remove large values", "per byte of the values", "KiB per key and replica")
    for nodes in plan.node_counts:
        by_build = [on_disk.count_read_bytes(build, nodes, removals) for build in plan.builds]
        for (name, (request, _)), counts in zip(rows.items(), zip(*by_build, strict=True), strict=True):
            for build, count in zip(plan.builds, counts, strict=True):
                kib = count / on_disk.REPLICAS / 1024
                figures = f"{count / on_disk.LARGE_VALUE_BYTES:.3f}", f"{kib:,.1f}"
                print_cells(name, request, nodes, build.name, *figures, format_aim(kib, MAX_READ_KIB))
            are_aims_met &= kib <= MAX_READ_KIB
    return are_aims_met


def select_rows(patterns: str) -> list[str]:
    selected = []
    for pattern in patterns.split(","):
        if not (matches := fnmatch.filter(ROWS, pattern)):
            raise argparse.ArgumentTypeError(f"no row matches {pattern!r}: use {', '.join(ROWS)}")
        selected += matches
    return [row for row in ROWS if row in selected]


def parse_plan() -> Plan:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("builds", metavar="DIR", type=Path, nargs="*", default=[Path("target/release")])
    parser.add_argument("--nodes", type=int, choices=NODES, help="measure only this cluster")
    parser.add_argument("--rows", type=select_rows, default=ROWS, help=f"names or patterns among {', '.join(ROWS)}")
    parser.add_argument("--turns", type=int, default=TURNS, help=f"turns of each side, 1 to {MAX_TURNS} ({TURNS})")
    args = parser.parse_args()
    if not 1 <= args.turns <= MAX_TURNS:
        parser.error(f"--turns is {args.turns}: use 1 to {MAX_TURNS}")
    for program in (build / name for build in args.builds for name in ("coronetd", "coronet")):
        if not program.exists():
            parser.error(f"{program} is missing: run `cargo build --release`, or name another DIR")
    needs_valkey = any(isinstance(row.load, RedisLoad) for name, row in CACHED_ROWS.items() if name in args.rows)
    if needs_valkey and not VALKEY_BENCHMARK.exists():
        parser.error(f"{VALKEY_BENCHMARK} is missing: run .ci/install-valkey")
    if len(CPUS) < 2:
        parser.error("this process may use one CPU, but the nodes and the client need one each: allow it two")
    return Plan(
        [build.resolve() for build in args.builds], [args.nodes] if args.nodes else NODES, args.rows, args.turns
    )


def main(plan: Plan) -> bool:
    """Returns whether the last build meets all aims."""
    is_complete = plan == Plan(plan.builds, NODES, ROWS, TURNS)
    command = " ".join(["perf/conditional/run.py", *(build.name for build in plan.builds)])
    verdicts = []
    with record_output("conditional", "Ordered requests", command) if is_complete else contextlib.nullcontext():
        if set(plan.rows) - LARGE_ROWS.keys():
            verdicts.append(report_costs(plan))
            print()
        if set(plan.rows) & LARGE_ROWS.keys():
            verdicts.append(report_reads(plan))
        if is_complete:
            print(METHOD)
    return all(verdicts)


if __name__ == "__main__":
    # An exception, unlike the default action, stops the nodes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    sys.exit(not main(parse_plan()))
