"""Starts Coronet and its peers on loopback. All processes of a server share one CPU."""

import contextlib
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
        # Options of `coronet bench` for all runs, and for storing the keys (None: it stores nothing).
        self.options = ""
        self.load_options = ""

    def __enter__(self):
        # The kernel closes the sockets of an io_uring shortly after the process has ended.
        self.wait_until(lambda: not any(map(is_listening, PORTS)), f"one of the ports {PORTS} is in use: set PORT")
        scratch = os.environ.get("SCRATCH", "/var/tmp")
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix="coronet-peers.", dir=scratch))
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.send_signal(self.stop_signal)
        for process in self.processes:
            try:
                process.wait(STOP_TIMEOUT_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        shutil.rmtree(self.directory)

    def spawn(self, program, arguments, port=PORT):
        """Starts a process in an empty directory and waits until it accepts connections on `port`."""
        directory = self.directory / str(port)
        directory.mkdir()
        with open(directory / "log", "wb") as log:
            command = ["taskset", "-c", SERVER_CPU, program, *arguments.split()]
            process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log)
        self.processes.append(process)
        self.pids.append(process.pid)
        self.wait_until(lambda: is_listening(port), f"{program} does not listen on port {port}")

    def wait_until(self, condition, failure):
        deadline = time.monotonic() + START_TIMEOUT_SECONDS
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


def read_cpu_seconds(pid):
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    user, system = fields[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def start_coronet(server, build, nodes=1):
    server.spawn(build / "coronetd", f"dev --nodes {nodes} --data-dir data --port {PORT}")
    server.options = "--durability durable"
    if nodes == 1:
        return
    for port in PORTS:
        probe = [build / "coronet", *f"--addr 127.0.0.1:{port} put probe{port} x --w all --strict".split()]
        server.wait_until(lambda: subprocess.run(probe, capture_output=True).returncode == 0, "the nodes did not meet")
    parent = server.pids[0]
    server.pids = pathlib.Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    server.load_options = "--durability durable --strict --w all"
    server.options += " --strict --r 2 --w 2"


def start_bare_responder(server, build, coronet_get):
    """Uses the sizes of requests and replies in the report `coronet_get`."""
    request = round(coronet_get["request_bytes"])
    reply = round(coronet_get["reply_bytes"])
    server.spawn(build / "examples/bare_responder", f"{PORT} {request} {reply}")
    server.options = f"--raw {ADDRESS} --raw-request {request} --raw-reply {reply}"
    server.load_options = None


def start_redis(server, fsync=None, has_replica=False):
    """`fsync` is the policy of the AOF; None disables persistence."""
    persistence = f"--appendonly yes --appendfsync {fsync}" if fsync else "--appendonly no"
    # Without a value, --save disables snapshots.
    common = f"--bind 127.0.0.1 {persistence} --repl-diskless-sync-delay 0 --save"
    server.spawn("redis-server", f"--port {PORT} {common}")
    server.options = f"--resp {ADDRESS}"
    if has_replica:
        server.spawn("redis-server", f"--port {PORTS[1]} --replicaof 127.0.0.1 {PORT} {common}", PORTS[1])
        server.wait_until(has_online_replica, "the replica of Redis did not connect")
        server.options += " --wait 1"
    server.load_options = server.options


def has_online_replica():
    with socket.create_connection(("127.0.0.1", PORT)) as connection:
        connection.sendall(b"INFO replication\r\n")
        return b"state=online" in connection.recv(65536)


def start_memcached(server):
    # Only root needs --user; memcached ignores it for other users.
    server.spawn("memcached", f"--listen=127.0.0.1 --port={PORT} --threads=1 --memory-limit=1024 --user=nobody")
    server.options = server.load_options = f"--memcached {ADDRESS}"


def find_garnet():
    return shutil.which("GarnetServer") or shutil.which("garnet-server")


def start_garnet(server):
    server.spawn(find_garnet(), f"--bind 127.0.0.1 --port {PORT}")
    server.options = server.load_options = f"--resp {ADDRESS}"


def start_etcd(server):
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
        server.spawn("etcd", arguments, port)
    server.wait_until(find_etcd_leader, "etcd did not elect a leader")
    server.options = server.load_options = f"--etcd 127.0.0.1:{find_etcd_leader()}"


def find_etcd_leader():
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for port in PORTS:
        with contextlib.suppress(OSError), without_proxy.open(f"http://127.0.0.1:{port}/metrics", timeout=1) as page:
            if b"\netcd_server_is_leader 1" in page.read():
                return port
    return None
