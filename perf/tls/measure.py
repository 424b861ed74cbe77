"""Compares a plain node with one that has TLS and users; run.sh describes the settings."""

import contextlib
import itertools
import json
import multiprocessing
import os
import socket
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from storm import Storm

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from record import record_output

BIN = Path(os.environ.get("BIN", "target/dist")).resolve()
ROUNDS = int(os.environ.get("ROUNDS", 3))
SECONDS = os.environ.get("SECONDS_EACH", "1")
CLIENTS = int(os.environ.get("CLIENTS", 10000))
RATE = int(os.environ.get("RATE", 1000))
PORT = int(os.environ.get("PORT", 24720))
SERVER_CPU = os.environ.get("SERVER_CPU", "0")
LOAD_CPU = os.environ.get("LOAD_CPU", "1")
# A p99 needs some thousand requests.
BASELINE_SECONDS = 4
PROCESSES = multiprocessing.get_context("fork")
SECURE_SETTINGS = {
    "CORONET_TLS_CERT": "node-127.0.0.1.crt",
    "CORONET_TLS_KEY": "node-127.0.0.1.key",
    "CORONET_TLS_CA": "ca.crt",
    "CORONET_AUTH_USERS": "users.toml",
    "CORONET_CA": "ca.crt",
    "CORONET_USER": "bench",
}


def start_coronet(line, env=None):
    command = [BIN / "coronet", "--addr", f"127.0.0.1:{PORT}", *line.split()]
    return subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True)


def start_bench(options, env):
    common = f"bench --json --quiet --keys 10000 --read-percent 100 --pin {LOAD_CPU}"
    return start_coronet(f"{common} {options}", env)


def read_report(bench):
    report = json.loads(bench.communicate()[0])
    assert not report["errors"], report["errors"]
    return report


@contextlib.contextmanager
def run_node(env, has_spare_cpu):
    options = f"dev --port {PORT} --resp {PORT + 3} --cores {SERVER_CPU}-{SERVER_CPU}"
    pinning = [] if has_spare_cpu else ["taskset", "--cpu-list", SERVER_CPU]
    with subprocess.Popen([*pinning, BIN / "coronetd", *options.split()], env=env, stdout=subprocess.PIPE) as node:
        try:
            assert node.stdout.readline(), "the node did not start"
            yield node
        finally:
            node.terminate()


def read_cpu_micros(pid, thread_prefix):
    threads = Path(f"/proc/{pid}/task").iterdir()
    named = (t for t in threads if (t / "comm").read_text().startswith(thread_prefix))
    return sum(int((t / "schedstat").read_text().split()[0]) for t in named) / 1000


def connect_resp(password):
    client = socket.create_connection(("127.0.0.1", PORT + 3), timeout=30)
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if password:
        client = ssl.create_default_context(cafile="ca.crt").wrap_socket(client, server_hostname="127.0.0.1")
        client.sendall(f"AUTH bench {password}\r\n".encode())
        assert client.recv(100) == b"+OK\r\n"
    return client


def send_probes(password, is_running, results):
    """Plays 16 connected clients. Unlike `coronet bench` it sleeps between requests and preempts the storm."""
    os.sched_setaffinity(0, {int(LOAD_CPU)})
    try:
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    except PermissionError:
        print("no real-time priority: with two CPUs, the latencies include waits for the storm's CPU")
    clients = itertools.cycle([connect_resp(password) for _ in range(16)])
    latencies = []
    is_running.set()
    due = time.monotonic()
    while is_running.is_set():
        due += 1 / RATE
        # A request that a slow reply has held up counts from its planned time.
        if (pause := due - time.monotonic()) > 0:
            time.sleep(pause)
            due = time.monotonic()
        client = next(clients)
        client.sendall(b"GET probe\r\n")
        assert client.recv(2048).startswith(b"$1024")
        latencies.append((time.monotonic() - due) * 1e6)
    results.put(statistics.quantiles(latencies, n=100))


@contextlib.contextmanager
def record_latency(figures, phase, password):
    is_running = PROCESSES.Event()
    results = PROCESSES.Queue()
    probe = PROCESSES.Process(target=send_probes, args=(password, is_running, results), daemon=True)
    probe.start()
    assert is_running.wait(30), "the probe did not connect"
    yield
    is_running.clear()
    percentiles = results.get(timeout=30)
    probe.join()
    figures[f"p50 {phase}, us"] = percentiles[49]
    figures[f"p99 {phase}, us"] = percentiles[98]


def occupy_cpu():
    """An idle CPU wakes slowly, which would make the storm look harmless."""
    end = time.monotonic() + BASELINE_SECONDS
    while time.monotonic() < end:
        pass


def touch_memory():
    """A virtual machine stalls on pages that its host has yet to provide, and the storm needs 100 KB per client."""
    return len(b"x" * (CLIENTS * 200_000))


def measure_storm(node, password):
    figures = {}
    with connect_resp(password) as client:
        client.sendall(b"SET probe " + b"x" * 1024 + b"\r\n")
        assert client.recv(100) == b"+OK\r\n"
    with record_latency(figures, "before the storm", password):
        occupy_cpu()
    touch_memory()
    with contextlib.closing(Storm(PORT + 3, password)) as storm:
        with record_latency(figures, "during the storm", password):
            cpu_before = {thread: read_cpu_micros(node.pid, thread) for thread in ("tls", "core")}
            started = time.monotonic()
            storm.connect_clients(CLIENTS)
            figures["connections repeated"] = storm.retries
            figures[f"time to connect {CLIENTS} clients, s"] = time.monotonic() - started
            for thread, before in cpu_before.items():
                micros = read_cpu_micros(node.pid, thread) - before
                figures[f"CPU of thread `{thread}` in the storm, us per client"] = micros / CLIENTS
        with record_latency(figures, "with the new clients idle", password):
            occupy_cpu()
    figures["p99 during / before"] = figures["p99 during the storm, us"] / figures["p99 before the storm, us"]
    return figures


def measure_node(password, has_spare_cpu=True):
    env = {**os.environ, **SECURE_SETTINGS, "CORONET_PASSWORD": password} if password else None
    figures = {}
    with run_node(env, has_spare_cpu) as node:
        for depth in (16, 1):
            options = f"--load --depth {depth} --seconds {SECONDS} --server-pid {node.pid}"
            cpu = read_report(start_bench(options, env))["server"]["micros_per_request"]
            figures[f"CPU per GET of 1 KiB at depth {depth}, us"] = cpu
        all_cpus = os.sched_getaffinity(0)
        os.sched_setaffinity(0, all_cpus - {int(SERVER_CPU), int(LOAD_CPU)} or {int(LOAD_CPU)})
        figures.update(measure_storm(node, password))
        os.sched_setaffinity(0, all_cpus)
    print({name: round(value, 2) for name, value in figures.items()}, file=sys.stderr)
    return figures


def main():
    with tempfile.TemporaryDirectory() as scratch:
        os.chdir(scratch)
        start_coronet("certs create . --node 127.0.0.1").communicate()
        password = start_coronet("user add bench --grant all").communicate()[0].strip()
        assert password, "cannot create a user"
        rounds = [
            (measure_node(None), measure_node(password), measure_node(password, has_spare_cpu=False))
            for _ in range(ROUNDS)
        ]
    print(f"| median of {ROUNDS} rounds | plain | TLS and users | the same without a spare CPU |\n|---|---|---|---|")
    for name in rounds[0][0]:
        medians = (statistics.median(figures[name] for figures in side) for side in zip(*rounds))
        print(f"| {name} |", *(f"{median:.2f} |" for median in medians))


with record_output("tls", "TLS and users: cost, and a storm of connections", "perf/tls/run.sh"):
    main()
