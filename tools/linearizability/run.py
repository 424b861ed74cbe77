#!/usr/bin/env python3
"""Checks with Porcupine that conditional operations on real nodes are linearizable. Needs Go.

With --redis it checks the plain commands of Redis clients instead, with default settings.
Nodes are killed, paused and cut off throughout. Meanwhile a fourth node takes over all partitions of the first.
Exits with 0 only if the history is linearizable and enough writes were applied before and after the move.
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
from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack
from dataclasses import asdict
from functools import partial
from itertools import cycle
from pathlib import Path
from time import monotonic, monotonic_ns

HERE = Path(__file__).resolve().parent
sys.dont_write_bytecode = True
sys.path.append(str(HERE.parents[1] / "net/python"))

from coronet import AsyncClient
from nodes import HOST, INITIAL_NODES, RESP, Nodes, wait_until
from redis_workload import Command, Names, RedisWorker
from workload import KEYS, Operation, Worker

NODES = range(INITIAL_NODES + 1)
PAUSE_SECONDS = 15


async def inject_fault(nodes: Nodes, faults: Iterator[str], members: range) -> None:
    nodes.check_running()
    fault = next(faults)
    victims = list(members) if fault == "kill all" else [random.choice(members)]
    print(f"{monotonic():.1f} s: {fault} {victims}", flush=True)
    if fault == "isolate":
        nodes.isolated = victims[0]
        await asyncio.sleep(random.uniform(1, 6))
        nodes.isolated = None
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


async def disturb(nodes: Nodes, seconds: float) -> tuple[int, int]:
    """Returns when the move began and ended."""
    faults = cycle(["kill", "pause", "isolate", "kill all", "isolate"])

    async def inject_for_half_the_time(members: range) -> None:
        end = monotonic() + seconds / 2
        while monotonic() < end:
            await inject_fault(nodes, faults, members)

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

    await inject_for_half_the_time(NODES[:-1])
    began = monotonic_ns()
    await wait_until("the move begins", begin_move)
    await wait_until("the move ends", has_moved)
    ended = monotonic_ns()
    print(f"{monotonic():.1f} s: the move has ended", flush=True)
    nodes.kill(0)
    await inject_for_half_the_time(NODES[1:])
    return began, ended


def create_workers(nodes: Nodes, stack: AsyncExitStack, is_plain: bool) -> list[Worker]:
    # Pinned clients go on asking a node that is cut off; the others retry on another node.
    addresses = [nodes.address(node) for node in NODES]
    clients = [AsyncClient(addresses, request_timeout=5, attempt_timeout=0.5) for _ in NODES]
    clients += [AsyncClient(address, request_timeout=1, pinned=True) for address in addresses]
    for client in clients:
        stack.push_async_callback(client.close)
    return [Worker(number, client, is_plain) for number, client in enumerate(clients)]


async def create_redis_workers(nodes: Nodes, is_plain: bool) -> list[RedisWorker]:
    async def choose_availability() -> bool:
        return (await nodes.run_command("keyspace", "set", "default", "--w", "available")).returncode == 0

    if is_plain:
        await wait_until("the keyspace is available", choose_availability)
    names, addresses = Names(), [(HOST, nodes.port(node, RESP)) for node in NODES]
    return [RedisWorker(n, addresses, names) for n in range(2 * len(NODES))]


async def record_history(
    args: argparse.Namespace, directory: Path
) -> tuple[list[Operation | Command], tuple[int, int]]:
    nodes = Nodes(args.programs.resolve(), directory, args.port)
    async with AsyncExitStack() as stack:
        stack.callback(nodes.close)
        await asyncio.gather(*map(nodes.add, NODES[:-1]))
        workers: Sequence[Worker | RedisWorker] = (
            await create_redis_workers(nodes, args.plain) if args.redis else create_workers(nodes, stack, args.plain)
        )

        async def read_all_keys() -> None:
            for key in KEYS:
                await wait_until(f"{key} can be read", partial(workers[0].read, key))

        try:
            await read_all_keys()
            await nodes.add(NODES[-1])
            stop = asyncio.Event()
            async with asyncio.TaskGroup() as tasks:
                for worker in workers:
                    tasks.create_task(worker.run(stop))
                move = await disturb(nodes, args.seconds)
                stop.set()
            await read_all_keys()
            nodes.check_running()
        finally:
            history: list[Operation | Command] = [op for worker in workers for op in worker.history]
            history.sort(key=lambda op: op.start)
            (directory / "history.jsonl").write_text("".join(json.dumps(asdict(op)) + "\n" for op in history))
    return history, move


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("programs", type=Path, help="directory of coronet and coronetd")
    parser.add_argument("--seconds", type=float, default=120, help="duration of the faults, besides the move")
    parser.add_argument("--port", type=int, default=14720, help="first of 40 free loopback ports")
    parser.add_argument("--min-writes", type=int, default=20, help="per key, both before and after the move")
    parser.add_argument("--redis", action="store_true", help="send Redis commands on strings, counters and sets")
    parser.add_argument("--plain", action="store_true", help="use requests that nothing orders: must fail")
    args = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="coronet-linearizability."))
    print(f"after a failure, {directory} has the history and the logs", flush=True)
    subprocess.run(["go", "build", "-buildvcs=false", "-o", directory / "check"], cwd=HERE, check=True)

    history, (began, ended) = asyncio.run(record_history(args, directory))
    with (directory / "history.jsonl").open() as lines:
        verdict = subprocess.check_output(["./check", "history.html"], cwd=directory, stdin=lines, text=True).strip()
    print(", ".join(f"{count} {outcome}" for outcome, count in Counter(op.outcome for op in history).items()))
    if verdict != "Ok":
        sys.exit(f"not linearizable: see {directory}/history.html" if verdict == "Illegal" else "the check timed out")
    applied = [op for op in history if op.outcome == "applied"]
    before = Counter(op.key for op in applied if op.end < began)
    after = Counter(op.key for op in applied if op.start > ended)
    during = len(applied) - before.total() - after.total()
    print(f"applied: {before.total()} before the move, {during} during it, {after.total()} after it")
    if not during or any(min(before[key], after[key]) < args.min_writes for key in KEYS):
        sys.exit(f"too few writes were applied: {dict(before)} before the move, {dict(after)} after it")
    print("linearizable")
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
