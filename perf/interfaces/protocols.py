"""The CPU time of a node for a cached GET over each protocol, beside Valkey."""

import json
import os
import pathlib
import re
import statistics
import subprocess

import coronet
from local_nodes import Nodes

ROUNDS = 3
# The size of a value, the keys, and the connections, each with 16 requests at a time.
LOADS = [(1024, 20_000, 50), (100_000, 200, 2)]


def read_cpu_seconds(pid: int) -> float:
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure_http(node: Nodes, accept: str, keys: int, connections: int) -> float:
    script = pathlib.Path(__file__).with_name("pipeline.lua")
    command = f"taskset -c 1 wrk -t 1 -c {connections} -d 2 -s {script} http://127.0.0.1:{node.port + 2}".split()
    before = read_cpu_seconds(node.pids[0])
    report = subprocess.check_output([*command, "-H", f"Accept: {accept}", "--", str(keys)], text=True)
    [requests] = re.findall(r"^successful (\d+)", report, re.MULTILINE)
    return (read_cpu_seconds(node.pids[0]) - before) / int(requests) * 1e6


def measure_bench(node: Nodes, options: str) -> float:
    line = f"bench --json --quiet --pin 1 --depth 16 --read-percent 100 --warmup 0.5 --seconds 1.5 {options}"
    return float(json.loads(node.run_command(line).stdout)["server"]["micros_per_request"])


def measure_protocols(node: Nodes, resp_port: int, valkey_port: int, valkey_pid: int) -> None:
    print(f"## Protocols\n\nCPU time of the server per cached GET in µs, medians of {ROUNDS} rounds.\n")
    print("| bytes | binary | RESP | HTTP, JSON | HTTP, raw | Valkey |\n|---|---|---|---|---|---|")
    for size, keys, connections in LOADS:
        load = f"--keys {keys} --value-size {size} --connections {connections}"
        valkey = f"{load} --resp 127.0.0.1:{valkey_port}"
        node.run_command(f"bench --load-only {load}")
        node.run_command(f"bench --load-only {valkey}")
        with coronet.Client(f"127.0.0.1:{node.port}") as client:
            for number in range(keys):
                client.put(f"key-{number:020}", os.urandom(size // 2).hex(), durability="buffered")
        own = f"{load} --server-pid {node.pids[0]}"
        rounds = [
            (
                measure_bench(node, own),
                measure_bench(node, f"{own} --resp 127.0.0.1:{resp_port}"),
                measure_http(node, "application/json", keys, connections),
                measure_http(node, "application/octet-stream", keys, connections),
                measure_bench(node, f"{valkey} --server-pid {valkey_pid}"),
            )
            for _ in range(ROUNDS)
        ]
        print(f"| {size:,} |", " | ".join(f"{statistics.median(it):.1f}" for it in zip(*rounds, strict=True)), "|")
    print()
