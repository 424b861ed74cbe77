"""The CPU time of the Python client and the shell, and reads while a node hangs."""

import asyncio
import os
import pathlib
import resource
import signal
import statistics
import subprocess
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import coronet
import redis
import redis.asyncio
from local_nodes import PORT, start_empty_nodes

ROUNDS = 7
TASKS = 50
# The size of a value, and the requests in a round.
SIZES = {100: 2000, 100_000: 300, 1_000_000: 40}

type Command = Sequence[str | pathlib.Path]


def read_cpu_seconds() -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + children.ru_utime + children.ru_stime


def compare(name: str, ours: Callable[[], object], theirs: Callable[[], object], repeats: int, each: int = 1) -> None:
    """Alternates between the two. One call makes `each` requests."""

    def measure(run: Callable[[], object]) -> float:
        start = read_cpu_seconds()
        for _ in range(repeats):
            run()
        return (read_cpu_seconds() - start) / (repeats * each) * 1e6

    rounds = [(measure(ours), measure(theirs)) for _ in range(1 + ROUNDS)][1:]
    own, other = (statistics.median(column) for column in zip(*rounds, strict=True))
    print(f"| {name} | {own:.1f} | {other:.1f} | {statistics.median(a / b for a, b in rounds):.2f} |")


def print_head(title: str, peer: str) -> None:
    print(f"## {title}\n\nCPU time of the client per request in µs, medians of {ROUNDS} rounds.\n")
    print(f"| | Coronet | {peer} | ratio |\n|---|---|---|---|")


def measure_python(port: int, valkey_port: int) -> None:
    print_head("Python", f"redis-py {redis.__version__} with hiredis")
    ours, theirs = coronet.Client(f"127.0.0.1:{port}"), redis.Redis("127.0.0.1", valkey_port)
    for size, count in SIZES.items():
        value = os.urandom(size)
        put = partial(ours.put, "k", value, durability="buffered")
        compare(f"PUT of {size:,} bytes", put, partial(theirs.set, "k", value), count)
        compare(f"GET of {size:,} bytes", lambda: ours.get("k").value, lambda: theirs.get("k"), count)
    keys = [f"key/{n}" for n in range(100)]
    for key in keys:
        ours.put(key, bytes(100))
        theirs.set(key, bytes(100))

    def read_values() -> list[bytes | None]:
        return [it.value for it in ours.multi_get(keys) if isinstance(it, coronet.GetResponse)]

    compare("`multi_get` of 100 keys; MGET", read_values, partial(theirs.mget, keys), 100, len(keys))

    async def run_tasks(get: Callable[[str], Awaitable[object]]) -> None:
        async def read_keys() -> None:
            for key in keys:
                await get(key)

        await asyncio.gather(*(read_keys() for _ in range(TASKS)))

    with asyncio.Runner() as loop:
        own, other = coronet.AsyncClient(f"127.0.0.1:{port}"), redis.asyncio.Redis(host="127.0.0.1", port=valkey_port)
        runs = (lambda: loop.run(run_tasks(own.get)), lambda: loop.run(run_tasks(other.get)))
        compare(f"asyncio GET, {TASKS} at a time", *runs, 1, TASKS * len(keys))
    print()


def measure_shell(ours: Command, theirs: Command) -> None:
    def run_script(command: Command, script: str) -> None:
        subprocess.run(command, input=script.encode(), stdout=subprocess.DEVNULL, check=True)

    print_head("A script in the shell", "valkey-cli")
    for size, count in ((100, 5000), (100_000, 500)):
        for command in (ours, theirs):
            run_script(command, f"set shell {'v' * size}\n")
        own, other = (partial(run_script, command, "get shell\n" * count) for command in (ours, theirs))
        compare(f"GET of {size:,} bytes", own, other, 1, count)
    print()


def measure_hang(build: pathlib.Path) -> None:
    print("## One node of three hangs\n\nThe longest read of the blocking Python client within 4 s, in ms.\n")
    print("| stopped node | before | while it hangs |\n|---|---|---|")
    with start_empty_nodes(build, 3) as nodes, coronet.Client(f"127.0.0.1:{PORT}") as client:
        keys = [f"key/{n}" for n in range(300)]
        for key in keys:
            client.put(key, bytes(100), w="all")

        def find_longest_read() -> float:
            longest, end = 0.0, time.monotonic() + 4
            while time.monotonic() < end:
                for key in keys:
                    start = time.monotonic()
                    client.get(key)
                    longest = max(longest, time.monotonic() - start)
            return longest * 1000

        for number, pid in enumerate(map(int, nodes.pids), 1):
            before = find_longest_read()
            os.kill(pid, signal.SIGSTOP)
            try:
                print(f"| {number} | {before:.0f} | {find_longest_read():.0f} |")
            finally:
                os.kill(pid, signal.SIGCONT)
            time.sleep(5)
