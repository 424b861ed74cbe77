#!/usr/bin/env python3
"""Lets 300 Redis clients write, read and extend values of 4 MB at once, on one node and on three.

    perf/overload/crowds.py [DIR]

Exits with 1 if a request ends otherwise than served or "busy", if a load has no success, or if a node takes more
memory than the sizing rule gives it. DIR (target/release) has coronetd and coronet. Environment variables:
PORT (16020), SIZE (4000000 bytes), SECONDS_EACH (5), APART (1 gives the nodes one CPU, and the clients the others).
Takes three minutes.
"""

import collections
import itertools
import os
import pathlib
import re
import socket
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import PORT, start_empty_nodes
from sizes import list_cpus, read_peak_mib

RESP_PORT = int(PORT) + 7
CLIENTS = 300
SECONDS = int(os.environ.get("SECONDS_EACH", "5"))
PAUSE_SECONDS = 0.5
CPUS = list_cpus()
IS_APART = os.environ.get("APART") == "1"
SIZE = int(os.environ.get("SIZE", "4000000"))
VALUE = b"$%d\r\n%b\r\n" % (SIZE, os.urandom(SIZE))
STORED_KEYS = [f"k{number}" for number in range(100)]
# A node expects the replies of a connection to be as large as its recent ones.
AFTER_SMALL = " after small replies"
SMALL_READS = 120
SETTINGS = {"CORONET_MEMORY_BLOCK_CACHE": "192MiB", "CORONET_MEMORY_CLIENT_BUFFERS": "192MiB"}
MAX_MIB = 1024 + 192 + 192


def run_client(node: int, command: str, keys: Iterator[str], start: Barrier) -> list[str]:
    """Returns how each request has ended. A client that is refused pauses."""
    outcomes: list[str] = []
    value = bytearray(len(VALUE))
    name, *arguments = command.removesuffix(AFTER_SMALL).split()
    has_value = command in ("SET", "SETNX")
    with socket.create_connection(("127.0.0.1", RESP_PORT + 10 * node), 60) as client, client.makefile("rb") as replies:
        for _ in range(SMALL_READS * command.endswith(AFTER_SMALL)):
            client.sendall(b"GET absent\r\n")
            replies.readline()
        start.wait(60)
        end = time.monotonic() + SECONDS
        for key in itertools.takewhile(lambda _: time.monotonic() < end, keys):
            try:
                words = [f"${len(word)}\r\n{word}\r\n" for word in (name, key, *arguments)]
                client.sendall(f"*{len(words) + has_value}\r\n{''.join(words)}".encode())
                client.sendall(VALUE if has_value else b"")
                line = replies.readline().decode()
                length = SIZE + 2 if line == f"${SIZE}\r\n" else 0
                if not line or replies.readinto(memoryview(value)[:length]) < length:
                    raise ConnectionError
            except OSError:
                return [*outcomes, "disconnected"]
            if line.startswith(("-", "$-")):
                outcomes.append("busy" if "busy" in line else re.sub(r"\d+", "N", line.strip())[:70])
                time.sleep(PAUSE_SECONDS)
            else:
                outcomes.append("served")
    return outcomes


def measure(build: pathlib.Path, count: int) -> bool:
    loads: dict[tuple[str, str], Iterator[str]] = {
        ("GET", "one"): itertools.repeat(STORED_KEYS[0]),
        ("GET", "many"): itertools.cycle(STORED_KEYS),
        ("GET" + AFTER_SMALL, "many"): itertools.cycle(STORED_KEYS),
        ("SET", "one"): itertools.repeat(STORED_KEYS[0]),
        ("SET", "many"): itertools.cycle(STORED_KEYS),
        ("SETNX", "many"): map(str, itertools.count()),
        ("WATCH", "many"): itertools.cycle(STORED_KEYS),
        ("SETNX short", "many"): itertools.cycle(STORED_KEYS),
        ("EXPIRE 1000", "many"): itertools.cycle(STORED_KEYS),
    }
    is_right = True
    os.sched_setaffinity(0, CPUS[:1] if IS_APART else CPUS)
    with start_empty_nodes(build, count, settings=SETTINGS, options=["--resp", str(RESP_PORT)]) as nodes:
        os.sched_setaffinity(0, CPUS[1:] if IS_APART else CPUS)
        for key in STORED_KEYS:
            # An engine is busy while its flushes lag.
            while (stored := run_client(0, "SET", iter([key]), Barrier(1))) != ["served"]:
                if stored != ["busy"]:
                    sys.exit(f"SET {key}: {stored}")
        for (command, spread), keys in loads.items():
            start = Barrier(CLIENTS)
            with ThreadPoolExecutor(CLIENTS) as pool:
                runs = [pool.submit(run_client, number % count, command, keys, start) for number in range(CLIENTS)]
            outcomes = collections.Counter(outcome for run in runs for outcome in run.result())
            memory = max(map(read_peak_mib, nodes.pids))
            text = "; ".join(f"{kind}: {number}" for kind, number in sorted(outcomes.items()))
            print(f"| {count} | {command} | {spread} | {memory} | {text} |", flush=True)
            is_right &= {"served"} <= set(outcomes) <= {"served", "busy"} and memory <= MAX_MIB
    return is_right


def main(build: pathlib.Path) -> bool:
    print(f"| nodes | command | keys | peak memory so far, of {MAX_MIB} MiB | requests |\n" + "|---" * 5 + "|")
    return measure(build, 1) & measure(build, 3)


if __name__ == "__main__":
    sys.exit(not main(pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve()))
