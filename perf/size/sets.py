"""What one member of a set or hash on disk costs, at 1,000 and at 10,000 members."""

import itertools
import json
import socket
from pathlib import Path

from local_nodes import Nodes, start_empty_nodes

SIZES = (1_000, 10_000)
# Enough for each patch to outgrow its limit, so that the value is written whole again.
WRITES_PER_KEY = 200
READS = 20_000
READ_DEPTH = 50
# The keys are flushed between their mutations.
KEY_COUNT = 40
SETTINGS = {"CORONET_MEMORY_MEMTABLE": "1 MiB", "CORONET_RESP_CONSISTENCY": "available"}
CLUSTERS = ((1, "one node"), (3, "three nodes"))
RESP_PORT_OFFSET = 7
WRITTEN = ("engine.wal_bytes", "engine.flush_bytes", "engine.compaction_write_bytes")
# The command that writes, what follows each of its names, the command that reads, and its reply.
TYPES = (("SADD", "", "SISMEMBER", ":1\r\n"), ("HSET", " value", "HGET", "$5\r\nvalue\r\n"))


def exchange(connection: socket.socket, commands: list[str], reply: str) -> None:
    """Sends a pipeline, each of whose commands must get `reply`."""
    text = ""
    for words in map(str.split, commands):
        text += f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    connection.sendall(text.encode())
    expected = reply.encode() * len(commands)
    while expected:
        received = connection.recv(1 << 16)
        if not received or not expected.startswith(received):
            raise RuntimeError(f"{commands[0][:40]}: {received[:200]!r}")
        expected = expected[len(received) :]


def count_written_bytes(nodes: Nodes) -> int:
    reports = (nodes.run_command("stats --json", node=node).stdout for node in range(len(nodes.pids)))
    return sum(stats[name] for stats in map(json.loads, reports) for name in WRITTEN)


def read_cpu_micros(nodes: Nodes) -> float:
    threads = (path for pid in nodes.pids for path in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(path.read_text().split()[0]) for path in threads) / 1000


def name_member(number: int) -> str:
    """Distinct names, scattered over the value."""
    return f"m{number * 2_654_435_761 % 2**32:08x}"


def measure_size(nodes: Nodes, connection: socket.socket, size: int) -> dict[str, float]:
    costs: dict[str, float] = {}
    writes = WRITES_PER_KEY * KEY_COUNT
    for write, value, read, reply in TYPES:
        keys = [f"{write}/{size}/{number}" for number in range(KEY_COUNT)]
        members = [name_member(number) + value for number in range(size + writes)]
        for key in keys:
            exchange(connection, [f"{write} {key} {' '.join(members[:size])}"], f":{size}\r\n")
        before = count_written_bytes(nodes)
        for key, member in zip(itertools.cycle(keys), members[size:]):
            exchange(connection, [f"{write} {key} {member}"], ":1\r\n")
        costs[f"KiB written per {write}"] = (count_written_bytes(nodes) - before) / writes / 1024
        reads = [f"{read} {keys[number % KEY_COUNT]} {name_member(number % size)}" for number in range(READS)]
        for command in reads[: 3 * KEY_COUNT]:  # fills the cache
            exchange(connection, [command], reply)
        start = read_cpu_micros(nodes)
        for first in range(0, READS, READ_DEPTH):
            exchange(connection, reads[first : first + READ_DEPTH], reply)
        costs[f"µs of CPU per {read}"] = (read_cpu_micros(nodes) - start) / READS
    return costs


def measure(binaries: Path, port: int) -> list[tuple[str, str, float, float]]:
    rows = []
    sizes = f"{SIZES[0]:,} and {SIZES[1]:,} members"
    resp_port = port + RESP_PORT_OFFSET
    for count, cluster in CLUSTERS:
        with (
            start_empty_nodes(binaries, count, 1, SETTINGS, port, options=["--resp", str(resp_port)]) as nodes,
            socket.create_connection(("127.0.0.1", resp_port), timeout=60) as connection,
        ):
            small, large = (measure_size(nodes, connection, size) for size in SIZES)
        rows += [(f"{cost}, cold keys, {cluster}", sizes, small[cost], large[cost]) for cost in small]
    return rows
