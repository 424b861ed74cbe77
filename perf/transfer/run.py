#!/usr/bin/env python3
"""Measures how fast a second node copies all data of the first, without a rate limit, and records a table.

    perf/transfer/run.py DIR...        each DIR has a coronetd and a coronet that speaks its protocol

Environment variables: MB (1000), VALUE_BYTES (1024), PARTITIONS (64), ROUNDS (2), SCRATCH (/var/tmp), PORT (16120).
"""

import contextlib
import json
import mmap
import os
import pathlib
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from record import record_output

MB = int(os.environ.get("MB", 1000))
VALUE_BYTES = int(os.environ.get("VALUE_BYTES", 1024))
PORT = int(os.environ.get("PORT", 16120))
SCRATCH = os.environ.get("SCRATCH", "/var/tmp")
TIMEOUT_SECONDS = 3600


def format_address(node, offset=0):
    return f"127.0.0.1:{PORT + 10 * node + offset}"


def run_command(build, node, arguments):
    command = [build / "coronet", "--addr", format_address(node), *arguments.split()]
    return subprocess.run(command, capture_output=True, check=True).stdout


def wait_until(is_done):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(subprocess.CalledProcessError):
            if is_done():
                return
        time.sleep(0.1)
    sys.exit("timed out")


@contextlib.contextmanager
def start_node(build, scratch, node):
    """Each node has one CPU."""
    cpus = sorted(os.sched_getaffinity(0))
    cpu = cpus[node % len(cpus)]
    settings = {
        "CORONET_PARTITIONS": os.environ.get("PARTITIONS", "64"),
        "CORONET_LISTEN_PEERS": format_address(node, 1),
        "CORONET_LISTEN_HTTP": format_address(node, 2),
        "CORONET_CLUSTER_TRANSFER_RATE": "64GiB",
    }
    if node == 0:
        settings["CORONET_CLUSTER_INITIAL_NODES"] = format_address(0, 1)
    else:
        settings["CORONET_CLUSTER_JOIN"] = format_address(0)
    options = ["--data-dir", f"{scratch}/{node}", "--listen", format_address(node), "--cores", f"{cpu}-{cpu}"]
    with subprocess.Popen([build / "coronetd", *options], env=os.environ | settings, stderr=subprocess.DEVNULL) as it:
        try:
            wait_until(lambda: it.poll() is not None or run_command(build, node, "status"))
            if it.poll() is not None:
                sys.exit(f"node {node} did not start: are the ports from {PORT} on free?")
            yield it
        finally:
            it.kill()


def read_cpu_seconds(process):
    fields = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure_transfer(build):
    """Returns the cells of a row."""

    def read_counter(node, name):
        return json.loads(run_command(build, node, "stats --json"))[name]

    with tempfile.TemporaryDirectory(dir=SCRATCH) as scratch, start_node(build, scratch, 0) as source:
        keys = MB * 1_000_000 // VALUE_BYTES
        run_command(build, 0, f"bench --quiet --load-only --keys {keys} --value-size {VALUE_BYTES}")
        wait_until(lambda: read_counter(0, "engine.compaction_debt_bytes") == 0)
        with start_node(build, scratch, 1) as target:
            wait_until(lambda: b"receives" in run_command(build, 0, "cluster plan"))
            run_command(build, 0, "cluster commit")
            wait_until(lambda: read_counter(1, "cluster.transfer_bytes") > 0)
            start = time.monotonic()
            cpu_before = [read_cpu_seconds(node) for node in (source, target)]
            wait_until(lambda: b"filling" not in run_command(build, 0, "cluster status"))
            seconds = time.monotonic() - start
            cpu = [read_cpu_seconds(node) - before for node, before in zip((source, target), cpu_before)]
            moved = read_counter(1, "cluster.transfer_bytes") / (keys * VALUE_BYTES)
            return [f"{MB / seconds:.0f}", *(f"{used:.1f}" for used in cpu), f"{moved:.2f}"]


def measure_disk():
    """MB per second of sequential direct writes."""
    block = mmap.mmap(-1, 1 << 20)
    block.write(os.urandom(len(block)))
    with tempfile.NamedTemporaryFile(dir=SCRATCH) as file:
        descriptor = os.open(file.name, os.O_WRONLY | os.O_DIRECT)
        start = time.monotonic()
        for _ in range(MB):
            os.write(descriptor, block)
        os.fsync(descriptor)
        os.close(descriptor)
        return MB * len(block) / 1e6 / (time.monotonic() - start)


def main(builds):
    print("| build | MB/s | CPU seconds of the source | of the new node | bytes moved / values | disk, MB/s |")
    print("|---" * 6 + "|")
    for _ in range(int(os.environ.get("ROUNDS", 2))):
        for build in builds:
            print("|", " | ".join([build.name, *measure_transfer(build), f"{measure_disk():.0f}"]), "|", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    with record_output("transfer", "A node copies all data of another"):
        main([pathlib.Path(argument).resolve() for argument in sys.argv[1:]])
