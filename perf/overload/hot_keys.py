#!/usr/bin/env python3
"""Measures one hot key on three nodes, through RESP. Exits with 1 if a figure misses its limit.

    perf/overload/hot_keys.py [DIR]

DIR (target/release) has coronetd and coronet. Environment variable: PORT (16020). Takes two minutes.
"""

import pathlib
import selectors
import socket
import statistics
import sys
import time
from collections.abc import Callable

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import PORT, Nodes, start_empty_nodes

RESP_PORT = int(PORT) + 7
ROUNDS = 3
# The speed of a shared machine drifts, so the two rates are compared turn by turn.
TURNS = 15
TURN_SECONDS = 2
SECONDS = 4
SET_MEMBERS = 20_000
HASH_FIELDS = 10_000
CROWD = 300


def connect(node: int) -> socket.socket:
    client = socket.create_connection(("127.0.0.1", RESP_PORT + 10 * node))
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    call(client, "PING")
    return client


def call(client: socket.socket, command: str) -> None:
    client.sendall(f"{command}\r\n".encode())
    if (reply := client.recv(4096)).startswith(b"-"):
        sys.exit(f"{command[:20]}: {reply!r}")


def count_transactions(
    clients: int, choose_key: Callable[[int], str], first: int = 0, seconds: int = SECONDS
) -> list[int]:
    """Returns the successes through each of three nodes from `first` on. Every client has one transaction in flight."""
    served, received = [0, 0, 0], [b""] * clients
    requests = [f"MULTI\r\nINCR {choose_key(number)}\r\nEXEC\r\n".encode() for number in range(clients)]
    sockets = [connect(first + number % 3) for number in range(clients)]
    with selectors.DefaultSelector() as selector:
        for number, client in enumerate(sockets):
            selector.register(client, selectors.EVENT_READ, number)
            client.sendall(requests[number])
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            for ready, _ in selector.select(0.1):
                number = ready.data
                received[number] += sockets[number].recv(4096)
                # OK and QUEUED, then an error, or an array and its number.
                lines = received[number].count(b"\r\n")
                if lines == 4 or (lines == 3 and b"\r\n-" in received[number]):
                    served[number % 3] += lines == 4
                    received[number] = b""
                    sockets[number].sendall(requests[number])
    for client in sockets:
        client.close()
    time.sleep(0.5)
    return served


def read_cpu_millis(pid: str) -> float:
    return sum(int(file.read_text().split()[0]) for file in pathlib.Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e6


def measure_ping_beside_set(nodes: Nodes, command: str, turn: int) -> float:
    """Returns the most CPU time that node 0 spends during one PING, while a crowd changes a large set."""
    crowd, bystander = [connect(0) for _ in range(CROWD)], connect(0)
    waits = []
    with selectors.DefaultSelector() as selector:
        for number, client in enumerate(crowd):
            selector.register(client, selectors.EVENT_READ)
            client.sendall(f"{command} set {turn}/{number}\r\n".encode())
        while selector.get_map():
            before = read_cpu_millis(nodes.pids[0])
            call(bystander, "PING")
            waits.append(read_cpu_millis(nodes.pids[0]) - before)
            for ready, _ in selector.select(0):
                client = next(it for it in crowd if it is ready.fileobj)
                if (reply := client.recv(4096)) != b":1\r\n":
                    sys.exit(f"{command}: {reply!r}")
                selector.unregister(client)
                client.close()
    return max(waits)


def count_changes(addition: str, removal: str) -> tuple[float, int]:
    """Each client adds and removes its own name in turn. Returns the successes per second, and the errors."""
    sockets, turns = [connect(number % 3) for number in range(CROWD)], [0] * CROWD
    errors, start = 0, time.monotonic()
    with selectors.DefaultSelector() as selector:
        for number, client in enumerate(sockets):
            selector.register(client, selectors.EVENT_READ, number)
            client.sendall(f"{addition.format(number)}\r\n".encode())
        while selector.get_map():
            for ready, _ in selector.select():
                number, client = ready.data, sockets[ready.data]
                errors += client.recv(4096) != b":1\r\n"
                turns[number] += 1
                if time.monotonic() < start + SECONDS:
                    client.sendall(f"{(addition, removal)[turns[number] % 2].format(number)}\r\n".encode())
                else:
                    selector.unregister(client)
                    client.close()
    return (sum(turns) - errors) / (time.monotonic() - start), errors


def main(build: pathlib.Path) -> bool:
    with start_empty_nodes(build, 3, options=["--resp", str(RESP_PORT)]) as nodes:
        time.sleep(5)  # for the raise of the cluster version
        turns = [
            [sum(count_transactions(48, key, seconds=TURN_SECONDS)) for key in (str, lambda _: "hot")]
            for _ in range(TURNS)
        ]
        low, gain, high = statistics.quantiles(hot / distinct for distinct, hot in turns)
        served = count_transactions(CROWD, lambda _: "hot")
        for start in range(0, SET_MEMBERS, 2000):
            call(connect(0), "SADD set " + " ".join(f"member{number:07}" for number in range(start, start + 2000)))
        for start in range(0, HASH_FIELDS, 2000):
            call(connect(0), "HSET hash " + " ".join(f"field{number:07} x" for number in range(start, start + 2000)))
        churn = {"ordered SADD and SREM": count_changes("SADD set o{}", "SREM set o{}")}
        nodes.run_command("keyspace set default --r available --w available")
        pings = [[measure_ping_beside_set(nodes, name, turn) for name in ("SADD", "SREM")] for turn in range(ROUNDS)]
        ping = max(map(statistics.median, zip(*pings, strict=True)))
        churn["plain SADD and SREM"] = count_changes("SADD set {}", "SREM set {}")
        churn["plain HSET and HDEL"] = count_changes("HSET hash {} x", "HDEL hash {}")
    spread = max(served) / max(min(served), 1)
    print("| figure | result | limit |\n|---|---|---|")
    print(f"| transactions on one key over those on 48 | {gain:.2f}; quartiles {low:.2f} to {high:.2f} | 2 |")
    print(f"| service of the best node's clients over that of the worst, {CROWD} on one key | {spread:.2f} | 1.3 |")
    print(f"| CPU time before a PING is answered, beside {CROWD} plain SADDs or SREMs | {ping:.0f} ms | 20 ms |")
    for name, (rate, errors) in churn.items():
        print(f"| {name} of one large value through all nodes | {rate:.0f}/s, {errors} errors | no error |")
    return gain >= 2 and spread <= 1.3 and ping <= 20 and not any(errors for _, errors in churn.values())


if __name__ == "__main__":
    sys.exit(not main(pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve()))
