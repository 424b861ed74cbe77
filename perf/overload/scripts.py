#!/usr/bin/env python3
"""Compares the script of a rate limiter with the same commands in MULTI, and shows what bad scripts cost others.

    perf/overload/scripts.py [DIR]

Exits with 1 if the script has less than half the rate. DIR (target/release) has coronetd and coronet. Environment
variable: PORT (16020). Takes a minute and a half.
"""

import hashlib
import pathlib
import selectors
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from hot_keys import RESP_PORT, call, connect
from local_nodes import start_empty_nodes
from sizes import read_peak_mib

CLIENTS = 32
ROUNDS = 3
SECONDS = 3
LIMITER = "local n = redis.call('incr', KEYS[1]) redis.call('expire', KEYS[1], ARGV[1], 'NX') return n"
TRANSACTION = b"MULTI\r\nINCR hot\r\nEXPIRE hot 600 NX\r\nEXEC\r\n"
BAD_SCRIPTS = {
    "endless loop": "while true do end",
    "huge string": "local s = 'a' while true do s = s .. s end",
    "loop over large strings": "local s = ('a'):rep(1e6) while true do local _ = s .. s end",
    "deep recursion": "local function f() f() end f()",
    "costly pattern": "string.find(('a'):rep(99), ('a*'):rep(20) .. 'b')",
}


def encode(*words: str) -> bytes:
    return "".join([f"*{len(words)}\r\n", *(f"${len(word)}\r\n{word}\r\n" for word in words)]).encode()


def measure_rate(nodes: int, request: bytes, lines: int) -> float:
    """Every client has one request in flight, whose replies have so many lines."""
    sockets, received = [connect(number % nodes) for number in range(CLIENTS)], [0] * CLIENTS
    with selectors.DefaultSelector() as selector:
        for number, client in enumerate(sockets):
            selector.register(client, selectors.EVENT_READ, number)
            client.sendall(request)
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            for ready, _ in selector.select(0.1):
                if b"-" in (reply := sockets[ready.data].recv(4096)):
                    sys.exit(reply.decode())
                received[ready.data] += reply.count(b"\n")
                if received[ready.data] % lines == 0:
                    sockets[ready.data].sendall(request)
    for client in sockets:
        client.close()
    return sum(received) / lines / SECONDS


def repeat_script(source: str, key: str, end: float) -> float:
    """Returns the seconds until its last refusal."""
    with connect(0) as client:
        while True:
            start = time.monotonic()
            client.sendall(encode("EVAL", source, "1", key))
            if not (reply := client.recv(4096)).startswith((b"-UNSUPPORTED", b"-LOADING BUSY")):
                sys.exit(reply.decode())
            if (now := time.monotonic()) >= end:
                return now - start


def measure_harm(source: str) -> str:
    time.sleep(0.5)
    alone, end, waits = repeat_script(source, "bad", 0), time.monotonic() + SECONDS, list[float]()
    with ThreadPoolExecutor(CLIENTS) as pool, connect(0) as client:
        runs = [pool.submit(repeat_script, source, f"bad{number}", end) for number in range(CLIENTS)]
        while (start := time.monotonic()) < end:
            call(client, "GET other")
            waits.append(time.monotonic() - start)
    for run in runs:
        run.result()
    alone, median, longest = (1000 * seconds for seconds in (alone, statistics.median(waits), max(waits)))
    return f"ends after {alone:.0f} ms; beside {CLIENTS} such, a GET takes {median:.0f} ms, at most {longest:.0f}"


def measure(build: pathlib.Path, count: int) -> bool:
    with start_empty_nodes(build, count, options=["--resp", str(RESP_PORT)]) as nodes:
        measure_rate(count, encode("EVAL", LIMITER, "1", "hot", "600"), 1)
        script = encode("EVALSHA", hashlib.sha1(LIMITER.encode()).hexdigest(), "1", "hot", "600")
        rates = [(measure_rate(count, script, 1), measure_rate(count, TRANSACTION, 6)) for _ in range(ROUNDS)]
        ratio = statistics.median(own / other for own, other in rates)
        print(f"{count} nodes: script over MULTI {ratio:.2f};", *(f"{own:.0f}/{other:.0f}" for own, other in rates))
        before = read_peak_mib(nodes.pids[0])
        for name, source in BAD_SCRIPTS.items():
            print(f"  {name}: {measure_harm(source)}", flush=True)
        print(f"  the peak memory of a node has grown by {read_peak_mib(nodes.pids[0]) - before} MiB")
    return ratio >= 0.5


if __name__ == "__main__":
    BUILD = pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve()
    sys.exit(not measure(BUILD, 1) & measure(BUILD, 3))
