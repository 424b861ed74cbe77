"""Starts Coronet and its peers on loopback. All processes of a server share one CPU."""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request

PORT = int(os.environ.get("PORT", 17000))
SERVER_CPU = os.environ.get("SERVER_CPU", "0")
LOAD_CPU = os.environ.get("LOAD_CPU", "1")
# As in `coronetd dev`, the ports of each further node are 10 higher, and a peer port is the next one.
PORTS = (PORT, PORT + 10, PORT + 20)
ADDRESS = f"127.0.0.1:{PORT}"
START_TIMEOUT_SECONDS = 30
STOP_TIMEOUT_SECONDS = 15
MAX_SETTLE_SECONDS = 10
# CPU seconds per second; the heartbeats of a cluster stay below it.
IDLE_LOAD = 0.05


class Server:
    """The processes and the scratch directory of one server, until the end of a `with` block."""

    def __init__(self):
        self.directory = None
        self.processes = []
        self.stop_signal = signal.SIGTERM
        # The processes whose CPU time counts.
        self.pids = []
        # Options of `coronet bench` for all runs.
        self.options = ""

    def __enter__(self):
        self.wait_for_ports()
        scratch = os.environ.get("SCRATCH", "/var/tmp")
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="coronet-peers.", dir=scratch))
        return self

    def __exit__(self, *_):
        self.stop()
        shutil.rmtree(self.directory)

    def get_directory(self, port):
        return self.directory / str(port)

    def wait_for_ports(self):
        # The kernel closes the sockets of an io_uring shortly after the process has ended.
        self.wait_until(lambda: not any(map(is_listening, PORTS)), f"one of the ports {PORTS} is in use: set PORT")

    def stop(self):
        """Ends the processes and keeps their directories."""
        for process in self.processes:
            process.send_signal(self.stop_signal)
        for process in self.processes:
            try:
                process.wait(STOP_TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        self.processes = []
        self.pids = []

    def spawn(self, program, arguments, port=PORT, environment=None):
        """Starts a process and waits until it accepts connections on `port`."""
        self.launch(program, arguments, port, environment)
        self.wait_until(lambda: is_listening(port), f"{program} does not listen on port {port}")

    def launch(self, program, arguments, port, environment=None):
        """Starts a process in the directory of `port`. `environment` has additional variables."""
        directory = self.get_directory(port)
        directory.mkdir(exist_ok=True)
        environment = os.environ | (environment or {})
        with open(directory / "log", "wb") as log:
            command = ["taskset", "-c", SERVER_CPU, program, *arguments.split()]
            process = subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log)
        self.processes.append(process)
        self.pids.append(process.pid)

    def wait_until(self, condition, failure, seconds=START_TIMEOUT_SECONDS):
        deadline = time.monotonic() + seconds
        while not condition():
            if time.monotonic() > deadline or any(process.poll() is not None for process in self.processes):
                self.fail(failure)
            time.sleep(0.1)

    def wait_until_idle(self):
        for _ in range(MAX_SETTLE_SECONDS):
            before = sum(map(read_cpu_seconds, self.pids))
            time.sleep(1)
            if sum(map(read_cpu_seconds, self.pids)) - before < IDLE_LOAD:
                return

    def fail(self, message):
        for log in sorted(self.directory.glob("*/log")) if self.directory else ():
            print(*log.read_text(errors="replace").splitlines()[-10:], sep="\n", file=sys.stderr)
        sys.exit(f"FAILED: {message}")


def run_bench(build, server, options, is_measured=True, good_exits=(0,)):
    """Returns the report of a run in which every measured request succeeded and every read found its key."""
    pids = ",".join(map(str, server.pids))
    arguments = f"--addr {ADDRESS} bench --json --quiet --pin {LOAD_CPU} --server-pid {pids} {options}"
    command = ["taskset", "-c", LOAD_CPU, build / "coronet", *arguments.split()]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    if not run.stdout:
        server.fail(f"`coronet {arguments}` ended with code {run.returncode}: {run.stderr}")
    report = json.loads(run.stdout)
    problems = {
        "exit code": run.returncode not in good_exits and run.returncode,
        # Storing the keys is no measurement, and it repeats a refused write until it succeeds.
        "errors": is_measured and "--load-only" not in options and report["errors"],
        "misses": report["get"] and report["get"]["missing"],
        "connection events": report["events"],
        "ended early": report["ended_early"],
        "a server process has ended": not report["server"],
    }
    if found := {name: problem for name, problem in problems.items() if problem}:
        server.fail(f"`coronet {arguments}` reports {found}")
    return report


def read_cpu_seconds(pid):
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    user, system = fields[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def has_succeeded(program: pathlib.Path, arguments: str) -> bool:
    return subprocess.run([program, *arguments.split()], capture_output=True).returncode == 0


def start_coronet(server, build, nodes=1, environment=None):
    server.spawn(build / "coronetd", f"dev --nodes {nodes} --data-dir data --port {PORT}", PORT, environment)
    if nodes == 1:
        return
    for port in PORTS:
        probe = f"--addr 127.0.0.1:{port} put probe{port} x --w all --strict"
        server.wait_until(lambda: has_succeeded(build / "coronet", probe), "the nodes did not meet")
    parent = server.pids[0]
    server.pids = pathlib.Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    server.options = "--strict"


def is_serving_resp() -> bool:
    with socket.create_connection(("127.0.0.1", PORT)) as connection:
        connection.sendall(b"PING\r\n")
        return connection.recv(256).startswith(b"+PONG")


def start_resp(server: Server, program: pathlib.Path, options: str) -> None:
    server.spawn(program, f"--bind 127.0.0.1 --port {PORT} --dir . {options}")
    server.wait_until(is_serving_resp, f"{program.name} does not answer PING")
    server.options = f"--resp {ADDRESS}"


def start_etcd(server, program):
    """All requests go to the leader, which saves etcd the forwarding."""
    # After SIGTERM the leader waits for a successor.
    server.stop_signal = signal.SIGKILL
    cluster = ",".join(f"m{port}=http://127.0.0.1:{port + 1}" for port in PORTS)
    for port in PORTS:
        client = f"http://127.0.0.1:{port}"
        peer = f"http://127.0.0.1:{port + 1}"
        # Three busy members on one CPU can miss the default election timeout of 1 s.
        arguments = (
            f"--name m{port} --data-dir data --initial-cluster {cluster} --election-timeout 3000"
            f" --listen-client-urls {client} --advertise-client-urls {client}"
            f" --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} --logger zap --log-level error"
        )
        server.spawn(program, arguments, port)
    server.wait_until(find_etcd_leader, "etcd did not elect a leader")
    server.options = f"--etcd 127.0.0.1:{find_etcd_leader()}"


def find_etcd_leader():
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for port in PORTS:
        with contextlib.suppress(OSError), without_proxy.open(f"http://127.0.0.1:{port}/metrics", timeout=1) as page:
            if b"\netcd_server_is_leader 1" in page.read():
                return port
    return None
