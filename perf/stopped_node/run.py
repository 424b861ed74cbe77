#!/usr/bin/env python3
"""Stops one of three nodes with SIGSTOP under load at strict R = W = 2, and records latencies by second.

    perf/stopped_node/run.py [DIR]     DIR (target/dist) has coronetd and coronet; takes 20 s

The load comes from the installed Python client, which fails over as applications do; `coronet bench` repeats no
request. Exits with code 1 if a request fails. Environment variables: RATE (500 per second), PORT (16020).
"""

import asyncio
import collections
import os
import pathlib
import random
import signal
import sys
import time

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(REPOSITORY / "perf"))
from coronet import AsyncClient, CoronetError
from local_nodes import PORT, start_empty_nodes
from record import record_output

RATE = int(os.environ.get("RATE", 500))
KEYS = 1000
VALUE = os.urandom(100)
STOP_SECOND, CONTINUE_SECOND, END_SECOND = 3, 11, 16


async def send_request(client, due):
    """Returns the latency from the scheduled time in seconds, or None after an error."""
    key = f"key/{random.randrange(KEYS)}"
    try:
        if random.random() < 0.5:
            await client.get(key, r=2, quorum_mode="strict")
        else:
            await client.put(key, VALUE, w=2, quorum_mode="strict")
    except CoronetError as error:
        print(error, file=sys.stderr)
        return None
    return time.monotonic() - due


async def run_load(pid):
    """Returns the latencies by the second in which their requests were due."""
    signals = {STOP_SECOND * RATE: signal.SIGSTOP, CONTINUE_SECOND * RATE: signal.SIGCONT}
    requests = collections.defaultdict(list)
    async with AsyncClient(f"127.0.0.1:{PORT}") as client:
        await asyncio.gather(*(client.get(f"key/{number}") for number in range(100)))  # connects to all nodes
        start = time.monotonic()
        for number in range(END_SECOND * RATE):
            due = start + number / RATE
            await asyncio.sleep(due - time.monotonic())
            if number in signals:
                os.kill(pid, signals[number])
            requests[number // RATE].append(asyncio.create_task(send_request(client, due)))
        return {second: await asyncio.gather(*tasks) for second, tasks in requests.items()}


def main(build):
    with start_empty_nodes(build, 3) as nodes:
        pid = int(nodes.pids[1])
        try:
            seconds = asyncio.run(run_load(pid))
        finally:
            os.kill(pid, signal.SIGCONT)
    print("| second | node 2 | failed | p50, ms | p99, ms |\n|---|---|---|---|---|")
    for second, latencies in seconds.items():
        millis = sorted(1000 * latency for latency in latencies if latency is not None) or [float("nan")]
        p50, p99 = (millis[int(share * len(millis))] for share in (0.5, 0.99))
        state = "stopped" if STOP_SECOND <= second < CONTINUE_SECOND else "runs"
        print(f"| {second} | {state} | {latencies.count(None)} | {p50:.1f} | {p99:.1f} |")
    return any(None in latencies for latencies in seconds.values())


if __name__ == "__main__":
    with record_output("stopped_node", "One node of three is stopped"):
        has_failed = main(pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else "target/dist").resolve())
    sys.exit(has_failed)
