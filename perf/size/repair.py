"""What it costs to repair 300 overwrites that a killed node has missed, and to rebuild its disk.

Three nodes, 16 partitions, values of 1000 bytes. Half of the missed values expire.

A round sends both copies of a key if the node with the lower id has the newer one, and otherwise
one. Ids are random, so each of the two nodes misses the writes once, and the figure is the mean.
"""

import itertools
import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path

SMALL_MB = int(os.environ.get("REPAIR_MB", "200"))
MISSED_KEYS = 300
TRANSFER_RATE = 32 << 20
TIMEOUT_SECONDS = 900
BENCH = "bench --quiet --json --strict --value-size 1000"


class Cluster:
    def __init__(self, binaries: Path, port: int, scratch: Path) -> None:
        self.binaries = binaries
        self.port = port
        self.scratch = scratch
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def address(self, node: int, offset: int = 0) -> str:
        return f"127.0.0.1:{self.port + 10 * node + offset}"

    def start(self, node: int) -> None:
        settings = {
            "CLUSTER_INITIAL_NODES": ",".join(self.address(each, 1) for each in range(3)),
            "CLUSTER_CREATE": "true",
            "LISTEN_PEERS": self.address(node, 1),
            "LISTEN_HTTP": self.address(node, 2),
            "LISTEN_RESP": self.address(node, 3),
            "PARTITIONS": "16",
            "CLUSTER_RACK": f"rack-{node}",
            "CLUSTER_REPAIR_INTERVAL": "24h",
            "CLUSTER_REPAIR_RATE": "256MiB",
            "CLUSTER_TRANSFER_RATE": str(TRANSFER_RATE),
            "CLUSTER_MAX_HINT_BYTES": "0",
        }
        arguments = f"--data-dir {self.scratch / str(node)} --listen {self.address(node)} --cores 1"
        command = ["taskset", "-c", str(node % (os.cpu_count() or 1)), str(self.binaries / "coronetd")]
        environment = os.environ | {f"CORONET_{name}": value for name, value in settings.items()}
        with open(self.scratch / "log", "ab") as log:
            self.processes[node] = subprocess.Popen(
                command + arguments.split(), env=environment, stdout=log, stderr=log
            )

    def stop(self, node: int, is_crash: bool = False) -> None:
        process = self.processes.pop(node)
        if is_crash:
            process.kill()
        else:
            process.terminate()
        process.wait()

    def build_command(self, node: int, arguments: str) -> list[str]:
        return [str(self.binaries / "coronet"), "--addr", self.address(node), *arguments.split()]

    def run(self, node: int, arguments: str) -> subprocess.CompletedProcess[bytes]:
        return subprocess.run(self.build_command(node, arguments), capture_output=True, check=False)

    def wait_for(self, is_done: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not is_done():
            if time.monotonic() > deadline or any(it.poll() is not None for it in self.processes.values()):
                raise RuntimeError((self.scratch / "log").read_text()[-2000:])
            time.sleep(0.1)

    def wait_for_nodes(self) -> None:
        read = f"get probe --r {len(self.processes)} --strict"
        self.wait_for(lambda: all(self.run(node, read).returncode == 0 for node in self.processes))

    def sum_counters(self, name: str) -> int:
        return sum(json.loads(self.run(node, "stats --json").stdout or "{}").get(name, 0) for node in self.processes)

    def wait_for_compactions(self) -> None:
        self.wait_for(lambda: self.sum_counters("engine.compaction_debt_bytes") == 0)

    def count_bytes(self) -> dict[str, int]:
        """What each process has read from its disk, and each link between nodes has carried."""
        counts = {}
        for node, process in self.processes.items():
            io = Path(f"/proc/{process.pid}/io").read_text()
            counts[f"read {process.pid}"] = int(re.findall(r"^read_bytes: (\d+)", io, re.MULTILINE)[0])
            links = subprocess.check_output(["ss", "-HtinO", "dst", self.address(node, 1)], text=True)
            for link in links.splitlines():
                moved = re.findall(r"bytes_(?:acked|received):(\d+)", link)
                counts[f"sent {link.split()[3:5]}"] = sum(map(int, moved))
        return counts

    def count_megabytes(self, kind: str, before: dict[str, int]) -> float:
        counts = self.count_bytes().items()
        return sum(count - before.get(name, 0) for name, count in counts if name.startswith(kind)) / 1e6

    def write_keys(self, prefix: str) -> None:
        """Through node 0, so that no other one gets a hint."""
        with socket.create_connection(("127.0.0.1", self.port + 3)) as link, link.makefile("rb") as replies:
            for key in range(MISSED_KEYS):
                link.sendall(f"SET {prefix}{key} {os.urandom(500).hex()}{' EX 86400' * (key % 2)}\r\n".encode())
                if (reply := replies.readline()) != b"+OK\r\n":
                    raise RuntimeError(reply)

    def miss_writes(self, prefix: str, node: int = 2) -> None:
        """Leaves nodes 1 and 2 running with cold caches."""
        self.stop(node, is_crash=True)
        time.sleep(1)
        self.write_keys(prefix)
        time.sleep(1)
        self.stop(0)
        self.stop(3 - node)
        self.start(1)
        self.start(2)
        self.wait_for_nodes()
        self.wait_for_compactions()

    def wait_for_repair(self) -> None:
        self.wait_for(lambda: self.sum_counters("cluster.repair_keys_repaired") >= MISSED_KEYS)
        self.wait_for(lambda: self.sum_counters("cluster.repair_sessions_running") == 0)

    def run_round(self) -> None:
        # The command fails because node 0 is down, after it has compared the other two.
        self.run(1, "repair default")
        self.wait_for_repair()


def measure_missed_keys(cluster: Cluster) -> dict[str, float]:
    costs: dict[str, float] = defaultdict(float)
    for case, node in itertools.product(["round", "hints"], [1, 2]):
        cluster.miss_writes(case, node)
        before = cluster.count_bytes()
        if case == "round":
            cluster.run_round()
        else:
            cluster.start(0)
            cluster.wait_for_repair()
        name = "by a round" if case == "round" else "after overflowing hints, with the start of their holder"
        for kind in ["read", "sent"]:
            costs[f"300 missed keys, {name}: MB {kind}"] += cluster.count_megabytes(kind, before) / 2
        if case == "round":
            cluster.start(0)
        cluster.wait_for_nodes()
        time.sleep(3)
    return costs


def measure_rebuild(cluster: Cluster) -> dict[str, float]:
    cluster.stop(2)
    for generation in cluster.scratch.glob("2/gen-*"):
        shutil.rmtree(generation)
    before = cluster.count_bytes()
    cluster.start(2)
    cluster.wait_for(lambda: cluster.sum_counters("cluster.transfer_bytes") > 0)
    started = time.monotonic()
    cluster.wait_for(lambda: cluster.sum_counters("node.incomplete_partitions") == 0)
    seconds = time.monotonic() - started
    data = cluster.sum_counters("cluster.transfer_bytes")
    cluster.run(0, "repair default").check_returncode()
    return {
        "rebuild and next round: bytes read per byte": cluster.count_megabytes("read", before) * 1e6 / data,
        "rebuild: share of `cluster.transfer_rate` (32 MiB) that arrives": data / seconds / TRANSFER_RATE,
    }


def measure_beside_writes(cluster: Cluster, keys: int) -> dict[str, float]:
    cluster.miss_writes("busy")
    load = cluster.build_command(1, f"{BENCH} --keys {keys} --read-percent 0 --seconds {TIMEOUT_SECONDS}")
    with subprocess.Popen(load, stdout=subprocess.DEVNULL) as writer:
        try:
            time.sleep(5)
            cluster.run_round()
            if writer.poll() is not None:
                raise RuntimeError("the writes have ended before the repair")
        finally:
            writer.kill()
    name = "300 missed keys, beside writes at full speed: MB of `cluster.repair_bytes`"
    return {name: cluster.sum_counters("cluster.repair_bytes") / 1e6}


def measure_size(binaries: Path, port: int, megabytes: int) -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="coronet-size.") as scratch:
        cluster = Cluster(binaries, port, Path(scratch))
        try:
            for node in range(3):
                cluster.start(node)
            cluster.wait_for(lambda: cluster.run(0, "put probe x --if-absent").returncode == 0)
            cluster.wait_for_nodes()
            for prefix in ["round", "hints", "busy"]:
                cluster.write_keys(prefix)
            cluster.run(0, f"{BENCH} --load-only --keys {megabytes * 1000} --w all").check_returncode()
            cluster.run(0, "repair default").check_returncode()
            cluster.wait_for_compactions()
            costs = measure_missed_keys(cluster) | measure_rebuild(cluster)
            return costs | measure_beside_writes(cluster, megabytes * 1000)
        finally:
            for node in list(cluster.processes):
                cluster.stop(node, is_crash=True)


def measure(binaries: Path, port: int) -> list[tuple[str, str, float, float]]:
    small, large = (measure_size(binaries, port, size) for size in [SMALL_MB, 10 * SMALL_MB])
    return [(cost, f"{SMALL_MB:,} and {10 * SMALL_MB:,} MB", small[cost], large[cost]) for cost in small]
