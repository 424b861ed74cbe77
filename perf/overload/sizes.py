#!/usr/bin/env python3
"""Offers three nodes ten times their peak rate of writes. Exits with 1 if they serve less than 80 % of it.

    perf/overload/sizes.py [DIR [SIZE or KIND...]]

The writes are of a KIND: plain, linearizable (plain ones in such a keyspace) or conditional, on one key or many.
The nodes share one CPU, and the generator has another. A row also fails if a write ends otherwise than served or
"busy", or if the generator is too slow for the load. DIR (target/release) has coronetd and coronet. Needs root, for
the cgroups and a network namespace. Takes about 10 minutes per size. Environment variables: PORT (16020), QUOTA (15,
percent of a CPU per node: with values up to 64 KiB, and in a second row if the generator was too slow for the first),
CONGESTION (reno, the congestion control of TCP).
"""

import contextlib
import ctypes
import itertools
import json
import os
import pathlib
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from statistics import mean
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import Nodes, start_empty_nodes

SIZES = [100, 65_536, 1_000_000, 4_000_000]
# With values up to this size, each node gets a percentage of a CPU. One generator could not offer ten times their
# peak otherwise, and on a virtual machine a busy generator takes time from the nodes' CPU.
MAX_LIMITED_BYTES = 65_536
QUOTA_PERCENT = int(os.environ.get("QUOTA", "15"))
QUOTA_PERIOD_MICROS = 20_000
# On loopback, a node's read sends the generator's next segments. BBR would also pace them there, on the node's quota.
CONGESTION = os.environ.get("CONGESTION", "reno")
CLONE_NEWNET = 0x4000_0000
KINDS = ["plain", "linearizable", "conditional"]
MANY_KEYS = 100_000
# Conditional writes need their keys stored first.
MAX_STORED_BYTES = 400_000_000
CONNECTIONS = 24
# The peak is that of a closed loop with about so many bytes in flight, and at most 16 requests per connection.
PEAK_BYTES = 8 << 20
# Under overload the generator may have so many in flight, and at most 1,024 requests per connection.
OVERLOAD_BYTES = 768 << 20
DEADLINE = "4s"
# The default cache is a share of the machine, and its first touches of memory would go on through the whole run.
SETTINGS = {"CORONET_MEMORY_BLOCK_CACHE": "192MiB"}
# Each run of the generator begins with empty queues, which take seconds to fill with large values.
OVERLOAD_SECONDS = 20
ROUNDS = 2
MIN_SHARE = 0.8
# A share varies by this between runs. One that is so close to the limit, on either side, gets more rounds. All count.
# Without a quota, these would fill the disk.
NOISE = 0.1
CLOSE_ROUNDS = 5
# Below this multiple of the peak, the nodes must be the ones that hold the load back.
MIN_ANSWERED = 9
MAX_GENERATOR_PERCENT = 90
BUSY = "busy, not applied"


def run_bench(nodes: Nodes, options: str) -> Any:
    """No success at all is a result, too."""
    done = subprocess.run(nodes.build_bench(f"--read-percent 0 {options}"), capture_output=True, check=False)
    if not done.stdout:
        sys.exit(done.stderr.decode())
    return json.loads(done.stdout)


def read_peak_mib(pid: str) -> int:
    return int(re.findall(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{pid}/status").read_text())[0]) // 1024


def list_cpus() -> list[int]:
    """The one that completes the most disk requests comes first, for the nodes.

    On the CPU of a busy generator, each of their syncs would wait for the end of its time slice.
    """
    counts = re.findall(r"BLOCK:(.*)", pathlib.Path("/proc/softirqs").read_text())[0].split()
    return sorted(os.sched_getaffinity(0), key=lambda cpu: -int(counts[cpu]))


def enter_own_network() -> None:
    """The machine's congestion control stays as it is."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        sys.exit(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    try:
        pathlib.Path("/proc/sys/net/ipv4/tcp_congestion_control").write_text(CONGESTION)
    except OSError:
        sys.exit(f"CONGESTION={CONGESTION} is not in net.ipv4.tcp_allowed_congestion_control")


@contextlib.contextmanager
def limit_cpu(pid: str, percent: int) -> Iterator[None]:
    root = next(path for path in map(pathlib.Path, ("/sys/fs/cgroup/cpu", "/sys/fs/cgroup")) if path.is_dir())
    group, micros = root / f"coronet-{pid}", QUOTA_PERIOD_MICROS * percent // 100
    group.mkdir()
    try:
        if (group / "cpu.max").exists():
            (group / "cpu.max").write_text(f"{micros} {QUOTA_PERIOD_MICROS}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(QUOTA_PERIOD_MICROS))
            (group / "cpu.cfs_quota_us").write_text(str(micros))
        (group / "cgroup.procs").write_text(pid)
        yield
    finally:
        with contextlib.suppress(ProcessLookupError):
            (root / "cgroup.procs").write_text(pid)
        group.rmdir()


def measure(build: pathlib.Path, cpus: list[int], size: int, kind: str, keys: int, has_quota: bool = False) -> bool:
    """Prints one row, and a second one with the quota if the generator was too slow. Returns whether all is right."""
    has_quota |= size <= MAX_LIMITED_BYTES
    os.sched_setaffinity(0, cpus[:1])
    with start_empty_nodes(build, 3, settings=SETTINGS) as nodes, contextlib.ExitStack() as limits:
        os.sched_setaffinity(0, cpus[1:])
        create = f"keyspace create load {'--linearizable' * (kind == 'linearizable')}"
        while nodes.run_command(create, check=False).returncode:
            time.sleep(0.5)
        keys = min(keys, MAX_STORED_BYTES // size) if kind == "conditional" else keys
        load = f"--keyspace load --keys {keys} --value-size {size}"
        in_flight = min(max(PEAK_BYTES // size, 3), 16 * CONNECTIONS)
        shape = f"--connections {min(in_flight, CONNECTIONS)} --depth {max(in_flight // CONNECTIONS, 1)}"
        if kind == "conditional":
            nodes.run_bench(f"{load} {shape} --load-only --w all")
            load += " --if-present"
        closed = f"{load} {shape} --warmup 1 --seconds 6"
        depth = min(OVERLOAD_BYTES // size // CONNECTIONS, 1024)
        flood = f"{load} --connections {CONNECTIONS} --depth {depth} --deadline {DEADLINE}"
        # New nodes spend most of their time on first touches of memory, and have nothing to compact.
        run_bench(nodes, f"{flood} --seconds 8")
        if has_quota:
            for pid in nodes.pids:
                limits.enter_context(limit_cpu(pid, QUOTA_PERCENT))
        # The data grows and the machine's speed drifts, so each overload lies between two peaks.
        peaks, runs = [run_bench(nodes, closed)["throughput"]], []
        for count in range(1, CLOSE_ROUNDS + 1):
            runs.append(run_bench(nodes, f"{flood} --rate {10 * peaks[-1]:.0f} --seconds {OVERLOAD_SECONDS}"))
            peaks.append(run_bench(nodes, closed)["throughput"])
            peak: float = mean(map(mean, itertools.pairwise(peaks)))
            share: float = mean(run["throughput"] for run in runs) / peak
            if count == ROUNDS and (abs(share - MIN_SHARE) > NOISE or not has_quota):
                break
        memory = max(map(read_peak_mib, nodes.pids))
    answered: float = mean(run["requests"] / run["seconds"] for run in runs) / peak
    generator: float = max(run["generator"]["percent"] for run in runs)
    counts = sum((Counter[str](run["errors"]) for run in runs), Counter[str]())
    errors = "; ".join(f"{error}: {count:,}" for error, count in counts.items())
    quota = QUOTA_PERCENT if has_quota else ""
    figures = f"{quota} | {peak:,.0f} | {answered:.1f} | {share:.2f} | {generator:.0f} | {memory}"
    print(f"| {size:,} | {kind} | {keys:,} | {figures} | {errors} |", flush=True)
    is_offered = answered >= MIN_ANSWERED or generator < MAX_GENERATOR_PERCENT
    if not is_offered and not has_quota:
        is_offered = measure(build, cpus, size, kind, keys, has_quota=True)
    return share >= MIN_SHARE and is_offered and set(counts) <= {BUSY}


def main(arguments: list[str]) -> bool:
    build = pathlib.Path(arguments[0] if arguments else "target/release").resolve()
    if unknown := set(arguments[1:]) - {*map(str, SIZES), *KINDS}:
        sys.exit(f"{unknown.pop()} is neither one of the sizes {SIZES} nor of the kinds {KINDS}")
    sizes = [size for size in SIZES if str(size) in arguments[1:]] or SIZES
    kinds = [kind for kind in KINDS if kind in arguments[1:]] or KINDS
    cpus = list_cpus()
    enter_own_network()
    figures = "quota, % | peak per s | answered / peak | served / peak | generator, % of a CPU | memory, MiB"
    print(f"| bytes | writes | keys | {figures} | errors |\n" + "|---" * 10 + "|")
    rows = [measure(build, cpus, *case) for case in itertools.product(sizes, kinds, (1, MANY_KEYS))]
    return all(rows)


if __name__ == "__main__":
    sys.exit(not main(sys.argv[1:]))
