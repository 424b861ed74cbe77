#!/usr/bin/env python3
"""Compares ordered requests with plain ones, at 1 KiB. Exits with 1 if one is above its limit of CPU time.

    .ci/install-valkey && perf/conditional/run.py [DIR]
"""

import itertools
import pathlib
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass

ROOT = pathlib.Path(__file__).resolve().parents[2]
PORT, RESP_PORT = "16020", "16025"
ROUNDS = 5
# Connections, each with one request in flight, and requests per round.
LOADS = {1: 1_500, 32: 15_000}
VALUE = "x" * 1024
STORED_KEYS = 20_000
# Databases. A standalone node has rounds only in a linearizable one.
DEFAULT, LINEARIZABLE, PLAIN = "0", "1", "2"


def use_new_key(command: str, *rest: str) -> list[str]:
    return ["-r", "2000000000", command, f"{time.monotonic_ns()}:__rand_int__", *rest]


def use_stored_key(command: str, *value: str) -> list[str]:
    return ["-r", str(STORED_KEYS), command, "key:__rand_int__", *value]


@dataclass
class Case:
    name: str
    limit: float
    plain: Callable[[], list[str]]
    # None: the same command.
    ordered: Callable[[], list[str]] | None = None


CASES = [
    Case("SET NX, new key", 3, lambda: use_new_key("SET", VALUE), lambda: use_new_key("SET", VALUE, "NX")),
    Case("SET, new key", 2.5, lambda: use_new_key("SET", VALUE)),
    Case("SET, stored key", 2.5, lambda: use_stored_key("SET", VALUE)),
    Case("GET, stored key", 2, lambda: use_stored_key("GET")),
    Case("GET, absent key", 3, lambda: use_new_key("GET")),
]


def read_cpu_nanos(pids: list[str]) -> int:
    files = (file for pid in pids for file in pathlib.Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(file.read_text().split()[0]) for file in files)


def run_benchmark(database: str, clients: int, requests: int, arguments: list[str]) -> float:
    """Returns the mean latency."""
    options = f"--csv -h 127.0.0.1 -p {RESP_PORT} --dbnum {database} -c {clients} -n {requests}".split()
    benchmark = ROOT / "target/valkey/bin/valkey-benchmark"
    run = subprocess.run([benchmark, *options, *arguments], capture_output=True, check=True, text=True)
    return float(run.stdout.splitlines()[-1].split(",")[2].strip('"'))


def measure(pids: list[str], database: str, clients: int, arguments: list[str]) -> tuple[float, int]:
    """Returns the mean latency and the CPU time of all nodes."""
    before = read_cpu_nanos(pids)
    return run_benchmark(database, clients, LOADS[clients], arguments), read_cpu_nanos(pids) - before


def compare(build: pathlib.Path, nodes: int) -> bool:
    """Prints the medians of the ratios within a round. Returns whether all are within their limits."""
    options = f"dev --nodes {nodes} --cores 1 --port {PORT} --resp {RESP_PORT}".split()
    is_within_limits = True
    with subprocess.Popen([build / "coronetd", *options], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as dev:
        try:
            time.sleep(6)
            pids = pathlib.Path(f"/proc/{dev.pid}/task/{dev.pid}/children").read_text().split() or [str(dev.pid)]
            for keyspace in (f"db{LINEARIZABLE} --linearizable", f"db{PLAIN} --r available --w available"):
                create = f"--addr 127.0.0.1:{PORT} keyspace create {keyspace}".split()
                subprocess.run([build / "coronet", *create], check=True, capture_output=True)
            databases = {"linearizable": LINEARIZABLE} | ({"default": DEFAULT} if nodes > 1 else {})
            for database in (PLAIN, *databases.values()):
                run_benchmark(database, max(LOADS), STORED_KEYS, ["--sequential", *use_stored_key("SET", VALUE)])
            for (keyspace, database), case, clients in itertools.product(databases.items(), CASES, LOADS):
                rounds = [
                    (
                        measure(pids, PLAIN, clients, case.plain()),
                        measure(pids, database, clients, (case.ordered or case.plain)()),
                    )
                    for _ in range(ROUNDS)
                ]
                latency, cpu = (statistics.median(it[at] / plain[at] for plain, it in rounds) for at in (0, 1))
                print(f"| {case.name} | {keyspace} | {nodes} | {clients} | {latency:.1f} | {cpu:.2f} |", flush=True)
                is_within_limits &= cpu <= case.limit
        finally:
            dev.terminate()
    return is_within_limits


if __name__ == "__main__":
    directory = pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve()
    print("| request | keyspace | nodes | connections | mean latency | CPU time |\n|---|---|---|---|---|---|")
    results = [compare(directory, nodes) for nodes in (1, 3)]
    sys.exit(not all(results))
