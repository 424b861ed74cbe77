"""Counts what real nodes do and spend under a load."""

import collections
import json
import os
import pathlib
import re
import signal
import subprocess
import time

from local_nodes import PORT

KEYS = 10_000
# Of a cluster whose data is on disk.
COLD_KEYS = 100_000
WARMUP_SECONDS = 1.5
READ_SECONDS = 2
# Long enough to include flushes and compactions.
WRITE_SECONDS = 4

# `control` is the setting `cores.control`.
Cluster = collections.namedtuple("Cluster", "nodes data_cores control keys", defaults=(KEYS,))
# With a `rate` the loop is open.
Load = collections.namedtuple("Load", "read_percent size connections depth r rate", defaults=(2, None))


def count_sockets(pids):
    """Returns the segments with data, and the KiB, that the nodes have sent and received."""
    peer_ports = {f":{int(PORT) + 10 * node + 1} " for node in range(len(pids))}
    counts = collections.Counter(client_segment=0, peer_segment=0)
    for line in subprocess.run(["ss", "-tinpHO"], capture_output=True, check=True, text=True).stdout.splitlines():
        if any(f"pid={pid}," in line for pid in pids):
            kind = "peer_segment" if any(port in line for port in peer_ports) else "client_segment"
            counts[kind] += sum(map(int, re.findall(r"data_segs_(?:in|out):(\d+)", line)))
            counts["wire_kib"] += sum(map(int, re.findall(r"bytes_(?:sent|received):(\d+)", line))) / 1024
    return counts


def count_wakeups(pid):
    """The workers of io_uring do not count: their wakeups are part of a sync."""
    wakeups = 0
    for thread in pathlib.Path(f"/proc/{pid}/task").iterdir():
        try:
            status = (thread / "status").read_text()
        except OSError:  # the thread has ended
            continue
        if "iou-wrk" not in status:
            wakeups += int(re.search(r"^voluntary_ctxt_switches:\s*(\d+)", status, re.MULTILINE)[1])
    return wakeups


def read_cpu_micros(pid):
    user, system = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) * 1e6 / os.sysconf("SC_CLK_TCK")


def take_snapshot(nodes):
    totals = collections.Counter()
    for node, pid in enumerate(nodes.pids):
        stats = json.loads(nodes.run_command("stats --json", node=node).stdout)
        totals["cpu"] += read_cpu_micros(pid)
        totals["wakeup"] += count_wakeups(pid)
        totals["get"] += stats["node.gets"]
        totals["put"] += stats["node.puts"]
        totals["sync"] += stats["engine.wal_syncs"]
        totals["disk_read"] += stats["engine.cache_misses"] + stats["engine.metadata_misses"]
        totals["table_kib"] += (stats["engine.flush_bytes"] + stats["engine.compaction_write_bytes"]) / 1024
        # A node fills its WAL segments with zeros once, and then reuses them.
        totals["device_kib"] += (stats["engine.device_bytes"] - stats["engine.wal_preallocated_bytes"]) / 1024
    totals.update(count_sockets(nodes.pids))
    totals["seconds"] = time.monotonic()
    return totals


def format_bench(keys, size):
    return f"bench --json --quiet --strict --keys {keys} --prefix {size}: --value-size {size}"


def store_keys(nodes, keys, size):
    nodes.run_command(f"{format_bench(keys, size)} --load-only --w all --depth 2")


def measure_load(nodes, keys, load):
    """Returns the counts per request, and `rate` in requests per second."""
    n = min(len(nodes.pids), 3)
    r = min(load.r, n)
    seconds = READ_SECONDS if load.read_percent == 100 else WRITE_SECONDS
    arguments = (
        f"{format_bench(keys, load.size)} --read-percent {load.read_percent} --connections {load.connections}"
        f" --depth {load.depth} --r {r} --w quorum --seconds 60"
    )
    arguments += f" --rate {load.rate}" if load.rate else ""
    with subprocess.Popen(nodes.build_command(arguments), stdout=subprocess.PIPE) as bench:
        time.sleep(WARMUP_SECONDS)
        before = take_snapshot(nodes)
        time.sleep(seconds)
        after = take_snapshot(nodes)
        has_ended_early = bench.poll() is not None
        bench.send_signal(signal.SIGINT)
        errors = json.loads(bench.stdout.read())["errors"]
    if errors or has_ended_early:
        raise RuntimeError(f"`coronet {arguments}` has ended before the measurement, or with errors: {errors}")
    after.subtract(before)
    requests = after["get"] + after["put"]
    counts = {name: total / requests for name, total in after.items()}
    return counts | {
        "rate": requests / after["seconds"],
        "read": counts["get"] * r,
        "write": counts["put"] * n,
        "written_kib": counts["put"] * n * load.size / 1024,
        "rpc": counts["get"] * (r - 1) + counts["put"] * (n - 1),
        # A value crosses one socket of a node for the client, and two for each other replica that stores it.
        "value_kib": (counts["get"] + counts["put"] * (2 * n - 1)) * load.size / 1024,
        "request": 1,
    }
