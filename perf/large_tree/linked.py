#!/usr/bin/env python3
"""Measures start time and memory of a node with 16,000 SSTables of 54 MB: nearly 1 TB on one core.

    BIN=target/dist perf/large_tree/linked.py [TABLES...]      writes perf/results/linked_tables.md; takes about 30 s

All SSTables are hard links to one real file with values of 100 bytes, each with a key range of its
own. The node reads and holds the metadata of every link; only the disk's own cache has it easier.
Environment variables: BIN, CACHE (256MiB), SCRATCH (a directory on the disk to measure), PORT (14720).
"""

import contextlib
import json
import os
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from record import record_output

BIN = Path(os.environ.get("BIN", "target/dist"))
PORT = int(os.environ.get("PORT", 14720))
# A little more than fill one memtable.
KEYS = 430_000
PARTITIONS = 1024
PAGE = 4096
LAST_LEVEL = 6
NEVER = 2**64 - 1
# Items of a version edit: see "Manifest" in docs/internals/FORMATS.md.
TAG_REMOVE, TAG_COUNTERS, TAG_ADD = 2, 12, 14


def coronet(*args):
    return subprocess.check_output([BIN / "coronet", "--addr", f"127.0.0.1:{PORT}", *args], text=True)


@contextlib.contextmanager
def run_node(data):
    """Yields the process id once the node is ready."""
    settings = {
        "CORONET_MEMORY_BLOCK_CACHE": os.environ.get("CACHE", "256MiB"),
        "CORONET_MEMORY_MEMTABLE": "80MiB",
        "CORONET_LISTEN_HTTP": f"127.0.0.1:{PORT + 2}",
    }
    command = [BIN / "coronetd", "--data-dir", data, "--listen", f"127.0.0.1:{PORT}", "--cores", "1"]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen(command, env=os.environ | settings, **output) as node:
        try:
            log = ""
            while " ready: " not in log:
                log += node.stdout.readline() or sys.exit(log)
            yield node.pid
        finally:
            node.terminate()
            node.communicate()
    # The kernel closes the sockets of an io_uring shortly after the process has ended.
    time.sleep(1)


def crc32c(data):
    table = list(range(256))
    for _ in range(8):
        table = [entry >> 1 ^ (0x82F63B78 if entry & 1 else 0) for entry in table]
    crc = 0xFFFFFFFF
    for byte in data:
        crc = table[(crc ^ byte) & 255] ^ crc >> 8
    return crc ^ 0xFFFFFFFF


def link_tables(data, count):
    """Replaces the SSTables of the default keyspace by `count` links to the first one."""
    manifest = max(data.glob("gen-*/core-*/MANIFEST-*"))
    items = [json.loads(line) for line in coronet("manifest", "dump", "--json", manifest).splitlines()]
    old = [item for item in items if "added" in item and item["keyspace"] == 0]
    first_id = max(item.get("added", 0) for item in items) + 1
    edit = bytearray().join(struct.pack("<BQ", TAG_REMOVE, item["added"]) for item in old)
    # A key starts with its partition, in two bytes.
    width = (PARTITIONS << 16) // count
    for n in range(count):
        os.link(*(manifest.parent / f"{number:06}.sst" for number in (old[0]["added"], first_id + n)))
        uid = int(old[0]["uid"], 16)
        edit += struct.pack("<BB7Q", TAG_ADD, LAST_LEVEL, 1, first_id + n, uid, 0, 0, NEVER, NEVER)
        for key in (n * width, (n + 1) * width - 1):
            edit += struct.pack("<I", 4) + struct.pack(">I", key)
    last = [item for item in items if "record" in item][-1]
    edit += struct.pack("<B3Q", TAG_COUNTERS, first_id + count, last["last_seq"], last["wal_floor"])
    content = manifest.read_bytes()[: items[-1]["end"]]
    record = b"CRME" + struct.pack("<Q8sQ", len(edit), content[16:24], items[-1]["records"]) + edit
    content += struct.pack("<I", crc32c(record)) + record
    manifest.write_bytes(content + bytes(-len(content) % PAGE))


def measure_start(data):
    started = time.monotonic()
    with run_node(data) as pid:
        seconds = time.monotonic() - started
        stat = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        cpu_seconds = (int(stat[11]) + int(stat[12])) / os.sysconf("SC_CLK_TCK")
        resident = int(stat[21]) * os.sysconf("SC_PAGESIZE")
        stats = json.loads(coronet("stats", "--json"))
        return (
            f"{stats['engine.table_bytes'] / 1e9:,.1f} GB | {seconds:.2f} s | {cpu_seconds:.2f} s "
            f"| {resident >> 20} MiB | {stats['engine.table_memory_bytes'] >> 20} MiB "
            f"| {len(os.listdir(f'/proc/{pid}/fd')):,}"
        )


def main():
    with tempfile.TemporaryDirectory(dir=os.environ.get("SCRATCH", "/var/tmp")) as scratch:
        data = Path(scratch) / "data"
        with run_node(data):
            coronet("bench", "--quiet", "--load-only", "--keys", str(KEYS), "--value-size", "100")
            while not json.loads(coronet("stats", "--json"))["engine.table_bytes"]:
                time.sleep(0.1)
        print("| SSTables | size | start | CPU time | resident | of that, indexes and filters | open files |")
        print("|---|---|---|---|---|---|---|")
        for count in map(int, sys.argv[1:] or (1, 1000, 16000)):
            link_tables(data, count)
            print(f"| {count:,} | {measure_start(data)} |", flush=True)


with record_output("linked_tables", "Start time and memory with many SSTables"):
    main()
