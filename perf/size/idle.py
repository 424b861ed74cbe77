"""What idle keyspaces cost three nodes that delete one key per second. Every tenth keyspace has a value."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from local_nodes import Nodes, start_empty_nodes

SIZES = (0, 1000)
# The default of `cluster.repair_interval`.
ROUND_SECONDS = 60
# The ratio of a single round varies by a tenth.
ROUNDS = 4


def create_keyspace(nodes: Nodes, number: int) -> None:
    nodes.run_command(f"keyspace create idle{number}")
    if number % 10 == 0:
        nodes.run_command(f"put key value --w all --keyspace idle{number}")


def read_cpu_millis(nodes: Nodes) -> float:
    threads = (path for pid in nodes.pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(path.read_text().split()[0]) for path in threads) / 1e6


def count_sessions(nodes: Nodes) -> int:
    replies = (nodes.run_command("stats --json", node=node).stdout for node in range(3))
    return sum(json.loads(reply)["cluster.repair_sessions"] for reply in replies)


def delete_for_a_round(clusters: list[Nodes]) -> None:
    turns = clusters * ROUND_SECONDS
    start = time.monotonic()
    for number, nodes in enumerate(turns, 1):
        nodes.run_command("put key value")
        nodes.run_command("del key")
        time.sleep(max(0, start + number / len(clusters) - time.monotonic()))


def measure_round(clusters: list[Nodes]) -> list[tuple[float, float]]:
    """Returns the sessions of each cluster, and its CPU milliseconds per node and second."""
    for _ in range(2):  # until a whole round has seen all keyspaces
        delete_for_a_round(clusters)
    sessions = [count_sessions(nodes) for nodes in clusters]
    before = [read_cpu_millis(nodes) for nodes in clusters]
    for _ in range(ROUNDS):
        delete_for_a_round(clusters)
    after = [read_cpu_millis(nodes) for nodes in clusters]
    return [
        ((count_sessions(nodes) - sessions[at]) / ROUNDS, (after[at] - before[at]) / 3 / ROUND_SECONDS / ROUNDS)
        for at, nodes in enumerate(clusters)
    ]


def measure(binaries: Path, port: int) -> list[tuple[str, str, float, float]]:
    """Both clusters run at once, because the price of a wakeup varies from minute to minute."""
    with ExitStack() as stack, ThreadPoolExecutor(16) as pool:
        clusters = [stack.enter_context(start_empty_nodes(binaries, 3, port=first)) for first in (port, port + 100)]
        for nodes, size in zip(clusters, SIZES, strict=True):
            list(pool.map(create_keyspace, [nodes] * size, range(size)))
        small, large = measure_round(clusters)
    sizes = f"{SIZES[0]:,} and {SIZES[1]:,} idle keyspaces"
    return [
        ("sessions of repair and collection per round", sizes, small[0], large[0]),
        ("CPU time of a node at one deletion per second, ms/s", sizes, small[1], large[1]),
    ]
