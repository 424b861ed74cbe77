#!/usr/bin/env python3
"""Checks the order of requests on real nodes. Needs Go, for Porcupine.

Nodes are killed, paused and cut off throughout, and lose their disks. Meanwhile a fourth node takes over all
partitions of the first. Exits with 0 only if the history is legal, and enough writes were applied at every stage.
Needs the Python client: `pip install ./net/python`.
"""

import argparse
import asyncio
import json
import random
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict
from functools import partial
from itertools import cycle, pairwise
from pathlib import Path
from time import monotonic, monotonic_ns

HERE = Path(__file__).resolve().parent
sys.dont_write_bytecode = True

from coronet import AsyncClient
from mixed_workload import MixedWorker
from nodes import HOST, INITIAL_NODES, RESP, Nodes, wait_until
from redis_workload import Command, Names, RedisClient, RedisWorker
from siblings import find_violations
from workload import ALL_REQUESTS, CONDITIONAL_REQUESTS, KEYS, RESTING_KEYS, Operation, Seen, Worker

NODES = range(INITIAL_NODES + 1)
PAUSE_SECONDS = 15
FAULTS = ["kill", "lose disk", "pause", "isolate", "kill all", "lose disk", "isolate"]
WORKLOADS = {
    "redis": "send Redis commands on strings, counters and sets",
    "linearizable": "also send requests without a condition, in a linearizable keyspace",
    "mixed": "also send plain requests and Redis commands for the same keys; siblings.py has the rules",
}

type History = list[Operation | Command]
type Steps = dict[str, tuple[int, int]]
"""When each step began and ended."""


async def inject_fault(nodes: Nodes, faults: Iterator[str], members: range) -> None:
    nodes.check_running()
    fault = next(faults)
    victims = list(members) if fault == "kill all" else [random.choice(members)]
    print(f"{monotonic():.1f} s: {fault} {victims}", flush=True)
    if fault == "isolate":
        nodes.isolated = victims[0]
        await asyncio.sleep(random.uniform(1, 6))
        nodes.isolated = None
    elif fault == "lose disk":
        await nodes.replace_disk(victims[0])
    elif fault == "pause":
        nodes.send_signal(victims[0], signal.SIGSTOP)
        await asyncio.sleep(PAUSE_SECONDS)
        nodes.send_signal(victims[0], signal.SIGCONT)
    else:
        for node in victims:
            nodes.kill(node)
        await asyncio.sleep(random.uniform(1, 3))
        await asyncio.gather(*map(nodes.start, victims))
    await asyncio.sleep(2)


async def move_partitions(nodes: Nodes) -> None:
    async def begin_move() -> bool:
        result = await nodes.run_command("cluster", "commit", "--leave", nodes.address(0))
        print(f"{monotonic():.1f} s: {result.stdout}{result.stderr}", end="", flush=True)
        return result.returncode in (0, 6)

    async def has_moved() -> bool:
        await inject_fault(nodes, iter([random.choice(["kill", "isolate"])]), NODES[1:])
        async with AsyncClient(nodes.address(1), pinned=True) as client:
            topology = await client.topology()
        assert topology
        remaining = {member.id for member in topology.members if member.address != nodes.address(0)}
        return len(topology.members) == INITIAL_NODES and all(set(it) == remaining for it in topology.preference_lists)

    await wait_until("the move begins", begin_move)
    await wait_until("the move ends", has_moved)
    nodes.kill(0)


async def disturb(nodes: Nodes, seconds: float, is_upgrade: bool) -> Steps:
    """Injects at least one fault before and after each step."""
    faults = cycle(FAULTS)
    plan: list[tuple[str, Callable[[], Awaitable[None]]]] = [("the move", partial(move_partitions, nodes))]
    if is_upgrade:
        upgrades = [(f"the upgrade of node {node}", partial(nodes.upgrade, node)) for node in NODES]
        raise_version = partial(nodes.repeat_command, "cluster", "upgrade", "--yes")
        plan = [*upgrades[:2], *plan, *upgrades[2:], ("the raise of the cluster version", raise_version)]
    steps: Steps = {}

    async def inject_for_a_stage() -> None:
        members = NODES[1:] if "the move" in steps else NODES[:-1]
        end = monotonic() + seconds / (len(plan) + 1)
        await inject_fault(nodes, faults, members)
        while monotonic() < end:
            await inject_fault(nodes, faults, members)

    await inject_for_a_stage()
    for name, run_step in plan:
        began = monotonic_ns()
        await run_step()
        steps[name] = began, monotonic_ns()
        print(f"{monotonic():.1f} s: {name} has ended", flush=True)
        await inject_for_a_stage()
    return steps


async def create_workers(
    nodes: Nodes, stack: AsyncExitStack, args: argparse.Namespace
) -> Sequence[Worker | RedisWorker]:
    workload, is_plain = args.workload, args.plain
    redis = [RedisClient([(HOST, nodes.port(node, RESP)) for node in NODES], n) for n in range(2 * len(NODES))]
    if workload == "redis":
        if is_plain:
            await nodes.repeat_command("keyspace", "set", "default", "--w", "available")
        names = Names()
        return [RedisWorker(n, client, names) for n, client in enumerate(redis)]
    # Pinned clients go on asking a node that is cut off; the others retry on another node.
    addresses = [nodes.address(node) for node in NODES]
    clients = [AsyncClient(addresses, request_timeout=5, attempt_timeout=0.5) for _ in NODES]
    clients += [AsyncClient(address, request_timeout=1, pinned=True) for address in addresses]
    for client in clients:
        stack.push_async_callback(client.close)
    shared: Seen = {}
    if workload == "mixed":
        return [MixedWorker(n, client, redis[n], shared, is_plain) for n, client in enumerate(clients)]
    if workload == "linearizable":
        if not is_plain:
            await nodes.repeat_command("keyspace", "set", "default", "--linearizable")
        return [Worker(n, client, ALL_REQUESTS, shared, is_plain=False) for n, client in enumerate(clients)]
    return [Worker(n, client, CONDITIONAL_REQUESTS, shared, is_plain) for n, client in enumerate(clients)]


async def record_history(args: argparse.Namespace, directory: Path) -> tuple[History, Steps]:
    nodes = Nodes(args.programs.resolve(), (args.upgrade_from or args.programs).resolve(), directory, args.port)
    async with AsyncExitStack() as stack:
        stack.callback(nodes.close)
        await asyncio.gather(*map(nodes.add, NODES[:-1]))
        workers = await create_workers(nodes, stack, args)

        async def read_all_keys() -> None:
            for key in KEYS if args.workload == "redis" else KEYS + RESTING_KEYS:
                await wait_until(f"{key} can be read", partial(workers[0].read, key))

        try:
            await read_all_keys()
            await nodes.add(NODES[-1])
            stop = asyncio.Event()
            async with asyncio.TaskGroup() as tasks:
                for worker in workers:
                    tasks.create_task(worker.run(stop))
                steps = await disturb(nodes, args.seconds, bool(args.upgrade_from))
                stop.set()
            await read_all_keys()
            nodes.check_running()
        finally:
            history: History = [op for worker in workers for op in worker.history]
            history.sort(key=lambda op: op.start)
            (directory / "history.jsonl").write_text("".join(json.dumps(asdict(op)) + "\n" for op in history))
    return history, steps


def check_order(directory: Path) -> None:
    with (directory / "history.jsonl").open() as lines:
        verdict = subprocess.check_output(["./check", "history.html"], cwd=directory, stdin=lines, text=True).strip()
    if verdict != "Ok":
        sys.exit(f"not linearizable: see {directory}/history.html" if verdict == "Illegal" else "the check timed out")


def check_progress(history: History, steps: Steps, min_writes: int) -> None:
    applied = [op for op in history if op.outcome == "applied"]
    began, ended = steps["the move"]
    before = Counter(op.key for op in applied if op.end < began)
    after = Counter(op.key for op in applied if op.start > ended)
    during = len(applied) - before.total() - after.total()
    print(f"applied: {before.total()} before the move, {during} during it, {after.total()} after it")
    if not during or any(min(before[key], after[key]) < min_writes for key in KEYS):
        sys.exit(f"too few writes were applied: {dict(before)} before the move, {dict(after)} after it")
    # Each kind of request must succeed with each mix of releases.
    kinds = [(op.request if isinstance(op, Operation) else op.command, op) for op in history]
    bounds = [(0, 0), *steps.values(), (monotonic_ns(), 0)]
    for name, ((_, start), (end, _)) in zip(["the start", *steps], pairwise(bounds), strict=True):
        served = {kind for kind, op in kinds if op.outcome in ("read", "applied") and start < op.start < op.end < end}
        if missing := {kind for kind, _ in kinds} - served:
            sys.exit(f"no request of these kinds has succeeded in the stage after {name}: {sorted(missing)}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("programs", type=Path, help="directory of coronet and coronetd")
    parser.add_argument("--seconds", type=float, default=120, help="duration of the faults, besides move and upgrades")
    parser.add_argument("--port", type=int, default=14720, help="first of 40 free loopback ports")
    parser.add_argument("--min-writes", type=int, default=20, help="per key, both before and after the move")
    workloads = parser.add_argument_group("workloads", "The default is conditional writes and linearizable reads.")
    group = workloads.add_mutually_exclusive_group()
    for name, text in WORKLOADS.items():
        group.add_argument(f"--{name}", dest="workload", action="store_const", const=name, help=text)
    parser.add_argument("--upgrade-from", type=Path, metavar="OLD", help="begin on these programs, upgrade under load")
    parser.add_argument("--plain", action="store_true", help="give up the order, or with --mixed use W = 1: must fail")
    args = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="coronet-linearizability."))
    print(f"after a failure, {directory} has the history and the logs", flush=True)
    subprocess.run(["go", "build", "-buildvcs=false", "-o", directory / "check"], cwd=HERE, check=True)

    history, steps = asyncio.run(record_history(args, directory))
    print(", ".join(f"{count} {outcome}" for outcome, count in Counter(op.outcome for op in history).items()))
    if args.workload != "mixed":
        check_order(directory)
    elif violations := find_violations(op for op in history if isinstance(op, Operation)):
        sys.exit("\n".join([*violations[:5], f"{len(violations)} violations: see {directory}/history.jsonl"]))
    check_progress(history, steps, args.min_writes)
    print("no violation" if args.workload == "mixed" else "linearizable")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
