"""Up to six local nodes on three racks."""

import json
import os
import signal
import subprocess
import time
import urllib.request

BIN = os.environ["BIN"]
TIMEOUT_SECONDS = 300
# In a namespace each node runs in a group of its own, by which the packet filter knows the sender.
FIRST_GROUP = 61000
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def wait_until(what, is_done):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        try:
            if is_done():
                return
        except (OSError, subprocess.CalledProcessError):
            pass
        time.sleep(0.2)
    raise TimeoutError(what)


class Cluster:
    def __init__(self, scratch, args):
        self.scratch = scratch
        self.args = args
        self.running = {}
        # The nodes that a load balancer would use.
        self.ready = set()

    def port(self, node):
        """The client port; those for peers and HTTP follow."""
        return self.args.port + 10 * node

    def address(self, node, offset=0):
        return f"127.0.0.1:{self.port(node) + offset}"

    def disk(self, node):
        return self.scratch / f"disk-{node}"

    def start(self, node, *flags):
        cpus = sorted(os.sched_getaffinity(0))
        cpu = cpus[node % len(cpus)]
        env = dict(
            os.environ,
            CORONET_LISTEN_PEERS=self.address(node, 1),
            CORONET_LISTEN_HTTP=self.address(node, 2),
            CORONET_CLUSTER_RACK=f"rack-{node % 3}",
            CORONET_MEMORY_BLOCK_CACHE="64 MiB",
        )
        if node == 0:
            env["CORONET_CLUSTER_INITIAL_NODES"] = self.address(0, 1)
            env["CORONET_CLUSTER_CREATE"] = "true"
        else:
            env["CORONET_CLUSTER_JOIN"] = self.address(0)
        self.disk(node).mkdir(exist_ok=True)
        command = [f"{BIN}/coronetd", "--data-dir", self.disk(node) / "data", "--listen", self.address(node)]
        group = FIRST_GROUP + node if self.args.isolated else None
        with open(self.scratch / f"{node}.log", "a") as log:
            self.running[node] = subprocess.Popen(
                [*command, "--cores", f"{cpu}-{cpu}", *flags], env=env, stderr=log, group=group
            )
        wait_until(f"node {node} is ready", lambda: HTTP.open(f"http://{self.address(node, 2)}/readyz", timeout=5))
        self.ready.add(node)

    def stop(self, node, how=signal.SIGKILL):
        self.ready.discard(node)
        process = self.running.pop(node)
        process.send_signal(how)
        process.wait()

    def command(self, node, *args):
        return [f"{BIN}/coronet", "--addr", self.address(node), *map(str, args)]

    def run(self, node, *args):
        command = self.command(node, *args)
        return subprocess.run(command, check=True, capture_output=True, timeout=TIMEOUT_SECONDS).stdout

    def status(self, node):
        return json.load(HTTP.open(f"http://{self.address(node, 2)}/status", timeout=5))

    def sum_counter(self, name):
        return sum(json.loads(self.run(node, "stats", "--json"))[name] for node in self.running)

    def wait_until_connected(self):
        def is_connected(node):
            return sum(member["reachable"] for member in self.status(node)["members"]) == len(self.running)

        wait_until("the nodes reach each other", lambda: all(map(is_connected, self.running)))

    def wait_until_equal(self):
        """Ends with a round of anti-entropy, whose time is the least that this takes."""
        self.wait_until_connected()
        wait_until("hints are delivered", lambda: not any(self.status(node)["hints"] for node in self.running))
        wait_until("a round of repair succeeds", lambda: self.run(0, "repair") is not None)
