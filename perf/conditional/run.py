#!/usr/bin/env python3
"""Compares SET NX of new keys with SET, at 1 KiB. Exits with 1 above three times the time or CPU time.

    .ci/install-valkey && perf/conditional/run.py [DIR]
"""

import pathlib
import statistics
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
PORT, RESP_PORT = "16020", "16025"
ROUNDS = 5
# Connections, each with one request in flight, and requests per round.
LOADS = {1: 1_500, 32: 15_000}


def read_cpu_nanos(pids: list[str]) -> int:
    files = (file for pid in pids for file in pathlib.Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(file.read_text().split()[0]) for file in files)


def measure(pids: list[str], clients: int, *condition: str) -> tuple[float, int]:
    """Returns the mean latency and the CPU time of all nodes."""
    options = f"--csv -h 127.0.0.1 -p {RESP_PORT} -c {clients} -n {LOADS[clients]} -r 2000000000"
    command = ["SET", f"{time.monotonic_ns()}:__rand_int__", "x" * 1024, *condition]
    before = read_cpu_nanos(pids)
    benchmark = ROOT / "target/valkey/bin/valkey-benchmark"
    run = subprocess.run([benchmark, *options.split(), *command], capture_output=True, check=True, text=True)
    return float(run.stdout.splitlines()[-1].split(",")[2].strip('"')), read_cpu_nanos(pids) - before


def compare(build: pathlib.Path, nodes: int) -> float:
    """Prints the medians of the ratios within a round, and returns the highest."""
    options = f"dev --nodes {nodes} --cores 1 --port {PORT} --resp {RESP_PORT}".split()
    highest = 0.0
    with subprocess.Popen([build / "coronetd", *options], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as dev:
        try:
            time.sleep(6)
            pids = pathlib.Path(f"/proc/{dev.pid}/task/{dev.pid}/children").read_text().split() or [str(dev.pid)]
            measure(pids, max(LOADS), "NX")  # warms up
            for clients in LOADS:
                rounds = [(measure(pids, clients), measure(pids, clients, "NX")) for _ in range(ROUNDS)]
                latency, cpu = (statistics.median(nx[at] / plain[at] for plain, nx in rounds) for at in (0, 1))
                print(f"| {nodes} | {clients} | {latency:.1f} | {cpu:.1f} |", flush=True)
                highest = max(highest, latency, cpu)
        finally:
            dev.terminate()
    return highest


if __name__ == "__main__":
    directory = pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve()
    print("| nodes | connections | mean latency | CPU time |\n|---|---|---|---|")
    sys.exit(max(compare(directory, nodes) for nodes in (1, 3)) > 3)
