"""Changes all hosts of a cluster with one settings file, under the cluster clients of failover.py.

The cluster grows from three nodes to five, loses a disk, replaces all nodes and shrinks to three. Commands may fail
only around the lost disk. Run it in a network of its own: unshare --map-root-user --net python fleet.py NAME=COMMAND...
"""

import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from failover import KEYS, run_loads, wait_until_served
from nodes import TIMEOUT_SECONDS, Connection, wait_until

CORONETD = Path(os.environ["CORONETD"])
NETWORK = "10.9.0"
SETTINGS = f"""
cluster.initial_nodes = ["{NETWORK}.1:4721", "{NETWORK}.2:4721", "{NETWORK}.3:4721"]
listen.clients = "0.0.0.0:4720"
listen.peers = "0.0.0.0:4721"
listen.resp = "0.0.0.0:6379"
insecure = true
partitions = 16
memory.memtable = "4 MiB"
memory.block_cache = "16 MiB"
write.wal_segment = "2 MiB"
write.allow_volatile_disk = true
"""


def run_ip(commands, host=None):
    enter = ["nsenter", "--net", "--target", str(host.pid)] if host else []
    subprocess.run([*enter, "ip", "-batch", "-"], input=commands, text=True, check=True)


class Fleet(ExitStack):
    """A host is named by the last number of its address."""

    def __init__(self):
        super().__init__()
        self.directory = Path(self.enter_context(TemporaryDirectory(dir="/dev/shm")))
        (self.directory / "coronet.toml").write_text(SETTINGS)
        self.hosts, self.nodes = {}, {}
        run_ip(f"link set lo up\nlink add name switch up type bridge\naddress add {NETWORK}.100/24 dev switch\n")

    def spawn(self, command, **options):
        process = self.enter_context(subprocess.Popen(command, **options))
        self.callback(process.kill)
        return process

    def add_host(self, number):
        host = self.hosts[number] = self.spawn(["unshare", "--net", "sleep", "infinity"])
        own = os.readlink("/proc/self/ns/net")
        wait_until("the host has its network", lambda: os.readlink(f"/proc/{host.pid}/ns/net") != own)
        run_ip(f"link add name to{number} up master switch type veth peer name eth0 netns {host.pid}\n")
        run_ip(f"link set lo up\naddress add {NETWORK}.{number}/24 dev eth0\nlink set eth0 up\n", host)

    def start(self, *numbers):
        cpus = sorted(os.sched_getaffinity(0))
        for number in numbers:
            if number not in self.hosts:
                self.add_host(number)
            cpu = cpus[number % len(cpus)]
            command = f"nsenter --net --target {self.hosts[number].pid} env CORONET_CLUSTER_CREATE=true {CORONETD}"
            command += f" --config coronet.toml --data-dir {number} --cores {cpu}-{cpu}"
            with (self.directory / f"{number}.log").open("a") as log:
                self.nodes[number] = self.spawn(command.split(), cwd=self.directory, stderr=log)
        for number in self.nodes:
            wait_until(f"node {number} knows the others", lambda it=number: self.count_alive(it) == len(self.nodes))

    def stop(self, how, *numbers):
        nodes = [self.nodes.pop(number) for number in numbers]
        for node in nodes:
            node.send_signal(how)
        for node in nodes:
            node.wait(TIMEOUT_SECONDS)

    def run_coronet(self, number, line):
        command = [CORONETD.with_name("coronet"), "--addr", f"{NETWORK}.{number}:4720", *line.split()]
        return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)

    def count_alive(self, number):
        return sum(line.startswith("alive") for line in self.run_coronet(number, "status").stdout.splitlines())

    def commit(self, *leaving, options=""):
        options += "".join(f" --leave {NETWORK}.{number}:4720" for number in leaving)
        staying = min(self.nodes.keys() - set(leaving))
        # Exit code 5: the voters are choosing a leader.
        while (done := self.run_coronet(staying, f"cluster commit --wait {options}")).returncode == 5:
            time.sleep(1)
        assert done.returncode == 0, done
        self.stop(signal.SIGTERM, *leaving)
        wait_until("the cluster is healthy", lambda: self.run_coronet(staying, "status").returncode == 0)


def change_cluster(fleet, loads):
    """Returns the time around the lost disk."""
    fleet.start(4, 5)
    fleet.commit()
    wait_until_served(loads)
    lost_at = time.monotonic()
    fleet.stop(signal.SIGKILL, 2)
    shutil.rmtree(fleet.directory / "2")
    fleet.start(2)
    fleet.commit(options="--yes")
    wait_until_served(loads)
    replaced_at = time.monotonic()
    fleet.start(6, 7, 8, 9, 10)
    fleet.commit(1, 2, 3, 4, 5)
    wait_until_served(loads)
    fleet.commit(9, 10)
    # No listed node is left.
    fleet.stop(signal.SIGTERM, 6)
    fleet.start(6)
    wait_until_served(loads)
    return lost_at, replaced_at


def main():
    with Fleet() as fleet:
        try:
            fleet.start(1, 2, 3)
            wait_until("the cluster is healthy", lambda: fleet.run_coronet(1, "status").returncode == 0)
            with run_loads(sys.argv[1:], "fleet", [f"{NETWORK}.{number}:6379" for number in (1, 2, 3)]) as loads:
                started_at = time.monotonic()
                lost_at, replaced_at = change_cluster(fleet, loads)
        except BaseException:
            for log in fleet.directory.glob("*.log"):
                print(log.name, *log.read_text().splitlines()[-8:], sep="\n  ")
            raise
        verdicts = []
        for load in loads:
            failed = [(at, result) for at, result in load.rounds if result != "ok" and at > started_at]
            unexpected = [(round(at - started_at, 1), it) for at, it in failed if not lost_at < at < replaced_at]
            with Connection(6379, f"{NETWORK}.7") as connection:
                values = {int(connection.run(f"GET {load.prefix}{key}")) for key in range(KEYS)}
                counts = {int(connection.run(f"GET {load.prefix}{key}:count")) for key in range(KEYS)}
            print(f"{load.name}: {len(load.rounds)} rounds, {len(failed)} failed, counted {counts}, {unexpected=}")
            acknowledged = sum(result == "ok" for _, result in load.rounds)
            verdicts.append(not unexpected and values == {len(load.rounds) - 1} and min(counts) >= acknowledged)
        assert all(verdicts), "a client has failed; see above"


if __name__ == "__main__":
    main()
