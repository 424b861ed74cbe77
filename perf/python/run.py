#!/usr/bin/env python3
"""Prints the processor time of the Python client.

BIN (target/dist) has coronetd. PORT (16300) and the two ports behind it are used.
"""

import asyncio
import os
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "net/python"))
from coronet import AsyncClient, Client
from coronet._core import crc32c

READS = 2000
KEY = "perf/python"


@contextmanager
def measure_cpu(name, count):
    started_at = time.process_time()
    yield
    print(f"| {name} | {(time.process_time() - started_at) / count * 1e6:,.0f} µs |")


async def measure_tasks(address, tasks):
    async def read_key():
        for _ in range(READS // tasks):
            await client.get(KEY)

    async with AsyncClient(address) as client:
        with measure_cpu(f"GET of 1 KiB, asyncio, {tasks} at a time", READS):
            await asyncio.gather(*(read_key() for _ in range(tasks)))


def measure_client(address):
    with Client(address) as client:
        client.put(KEY, os.urandom(1024))
        with measure_cpu("GET of 1 KiB, blocking", READS):
            for _ in range(READS):
                client.get(KEY)
    for tasks in (1, 50):
        asyncio.run(measure_tasks(address, tasks))
    data = os.urandom(1 << 20)
    crc32c.compute_crc32c(data)  # fills the cache of factors
    with measure_cpu("CRC-32C of 1 MiB, folded", 1):
        crc32c.compute_crc32c(data)
    with measure_cpu("CRC-32C of 1 MiB, byte by byte", 1):
        crc32c._divide_bytes(data, 0)


port = os.environ.get("PORT", "16300")
command = [Path(os.environ.get("BIN", "target/dist"), "coronetd"), "dev", "--port", port]
with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as node:
    try:
        if not any(b" ready: " in line for line in node.stdout):
            sys.exit(f"the node did not start: check that port {port} is free")
        measure_client(f"127.0.0.1:{port}")
    finally:
        node.terminate()
