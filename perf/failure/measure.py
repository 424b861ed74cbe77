"""Runs each event under load and writes the table. Started by run.sh."""

import argparse
import contextlib
import fcntl
import json
import os
import pathlib
import signal
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time

import events
import machine
from cluster import BIN, Cluster
from witness import Witness

VALUE_BYTES = 4096
SIOCSIFFLAGS = 0x8914
HEAD = """# Nodes fail, join and leave under load

{machine}; `perf/failure/run.sh`, binaries from `{bin}`.
N = 3 on three racks, sloppy R = W = 2, {args.keys} keys of 4 KiB, {args.rate} requests/s, 90 % reads. Faults last {args.down} s;
`cluster.transfer_rate` is {args.transfer_rate}.

- *Failed* and *lost* are those of a client that uses a node once `/readyz` succeeds, and tries another if one does not
  respond. A read that misses an acknowledged key counts as failed, which is expected while the network is cut.
- *p99* is that of the slower operation of `coronet bench`, in the median second; in brackets, the worst second. Its
  *errors* and latencies include the requests that it has sent to the failed node itself.
- *Moved* compares the fetched objects, with their metadata, to the values that had to move.
- *Equal* runs from the end of the event until no hints are left and a round of `coronet repair` has succeeded.

| event | seconds | failed writes | failed reads | lost writes | bench errors | p99 before, ms | during | after | moved | equal after, s |
|---|---|---|---|---|---|---|---|---|---|---|"""


def parse_args():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=25000, help="number of keys, of 4 KiB each")
    parser.add_argument("--down", type=float, default=60, help="seconds that a fault lasts")
    parser.add_argument("--calm", type=float, default=5, help="seconds before and after each event")
    parser.add_argument("--rate", type=int, help="requests/s; default: half of what six nodes can do")
    parser.add_argument("--transfer-rate", default="256MiB", help="cluster.transfer_rate of the nodes")
    parser.add_argument("--port", type=int, default=15920, help="first of 53 ports")
    parser.add_argument("--scratch", default="/var/tmp", help="directory on the disk to measure")
    parser.add_argument("--out", default="perf/results/failure.md")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    return parser.parse_args()


def bench_args(args):
    return ["bench", "--quiet", "--json", "--keys", args.keys, "--value-size", VALUE_BYTES, "--connections", 12]


@contextlib.contextmanager
def start_cluster(args):
    """Yields one node that has all keys."""
    with contextlib.ExitStack() as cleanup:
        scratch = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="coronet-failure.", dir=args.scratch))
        cluster = Cluster(pathlib.Path(scratch), args)
        if args.isolated:
            disk = cluster.disk(events.FAULTY_DISK)
            disk.mkdir()
            subprocess.run(["mkfs.ext4", "-q", "-m", "0", f"{disk}.img", "4G"], check=True, capture_output=True)
            subprocess.run(["mount", "-o", "loop", f"{disk}.img", disk], check=True)
            cleanup.callback(subprocess.run, ["umount", "--lazy", disk])
        try:
            cluster.start(0)
            cluster.run(0, *bench_args(args), "--load-only")
            yield cluster
        except Exception:
            subprocess.run(["tail", *cluster.scratch.glob("*.log")], stdout=sys.stderr)
            raise
        finally:
            for node in list(cluster.running):
                cluster.stop(node)


def measure_capacity(args):
    with start_cluster(args) as cluster:
        events.grow_to_three(cluster)
        events.grow_to_six(cluster)
        report = json.loads(cluster.run(0, *bench_args(args), "--depth", 4, "--seconds", args.calm))
        return statistics.median(second["throughput"] for second in report["series"])


def format_p99(series, start, end):
    seconds = [second["ops"].values() for second in series if start < second["at"] <= end and second["ops"]]
    millis = [max(op["p99_us"] for op in ops) / 1000 for ops in seconds]
    return f"{statistics.median(millis):.1f} ({max(millis):.0f})" if millis else "-"


def measure_event(cluster, event):
    """Returns the cells of the event's row."""
    args = cluster.args
    command = cluster.command(0, *bench_args(args), "--rate", args.rate, "--seconds", 1200)
    witness = Witness(cluster)
    witness.start()
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as load:
        origin = time.monotonic()
        try:
            time.sleep(args.calm)
            moved = event(cluster)
            ended = time.monotonic() - origin
            cluster.wait_until_equal()
            equal = time.monotonic() - origin
            time.sleep(args.calm)
        finally:
            load.send_signal(signal.SIGINT)
        series = json.load(load.stdout)["series"]
    lost = witness.count_lost_writes()
    return [
        f"{ended - args.calm:.0f}",
        witness.failed_writes,
        witness.failed_reads,
        f"{lost} of {len(witness.acknowledged)}",
        sum(second["errors"] for second in series),
        format_p99(series, 0, args.calm),
        format_p99(series, args.calm, ended + 1),
        format_p99(series, equal, equal + args.calm),
        f"{moved[0] / (moved[1] * args.keys * VALUE_BYTES):.2f}" if moved else "",
        f"{equal - ended:.1f}",
    ]


def main():
    args = parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if args.isolated:
        with socket.socket() as any_socket:  # the loopback interface of a new namespace is down
            fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", 1))
    args.rate = args.rate or round(measure_capacity(args) / 2)
    os.environ["CORONET_CLUSTER_TRANSFER_RATE"] = args.transfer_rate
    with start_cluster(args) as cluster, open(args.out, "w") as out:

        def report(text):
            print(text, flush=True)
            print(text, file=out, flush=True)

        report(HEAD.format(machine=f"{machine.processor()}; {machine.build()}", bin=BIN, args=args))
        for name, event in events.EVENTS.items():
            is_possible = args.isolated or event not in events.NEED_NAMESPACE
            cells = measure_event(cluster, event) if is_possible else ["skipped"]
            report("| " + " | ".join(map(str, [name, *cells])) + " |")


main()
