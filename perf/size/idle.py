"""What idle keyspaces cost three nodes that delete one key per second. Every tenth keyspace has a value."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from local_nodes import Nodes, start_empty_nodes

SIZES = (0, 1000)
# The default of `cluster.repair_interval`.
ROUND_SECONDS = 60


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


def delete_for_a_round(nodes: Nodes) -> None:
    end = time.monotonic() + ROUND_SECONDS
    for left in reversed(range(ROUND_SECONDS)):
        nodes.run_command("put key value")
        nodes.run_command("del key")
        time.sleep(max(0, end - left - time.monotonic()))


def measure_round(nodes: Nodes) -> tuple[float, float]:
    """Returns the sessions, and the CPU milliseconds per node and second."""
    for _ in range(2):  # until a whole round has seen all keyspaces
        delete_for_a_round(nodes)
    sessions = count_sessions(nodes)
    millis = read_cpu_millis(nodes)
    delete_for_a_round(nodes)
    millis = read_cpu_millis(nodes) - millis
    return count_sessions(nodes) - sessions, millis / 3 / ROUND_SECONDS


def measure(binaries: Path, port: int) -> list[tuple[str, str, float, float]]:
    costs = []
    with start_empty_nodes(binaries, 3, port=port) as nodes, ThreadPoolExecutor(16) as pool:
        for numbers in (range(SIZES[0]), range(*SIZES)):
            list(pool.map(lambda number: create_keyspace(nodes, number), numbers))
            costs.append(measure_round(nodes))
    small, large = costs
    sizes = f"{SIZES[0]:,} and {SIZES[1]:,} idle keyspaces"
    return [
        ("sessions of repair and collection per round", sizes, small[0], large[0]),
        ("CPU time of a node at one deletion per second, ms/s", sizes, small[1], large[1]),
    ]
