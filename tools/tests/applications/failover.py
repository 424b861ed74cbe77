"""Restarts three nodes in turn, then kills one, under the load of cluster clients.

A client is a program that gets a prefix for its keys and the addresses of the nodes. For each line of its input it runs
a round: for 12 keys at once it sets the key to the line, reads it back, and increments KEY:count. Then it prints
"ok" or an error.
"""

import argparse
import shlex
import signal
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

from nodes import TIMEOUT_SECONDS, Nodes, ask, wait_until

KEYS = 12
# So many rounds in a row show that a client reaches all shares.
GOOD_ROUNDS = 5
PAUSE_SECONDS = 0.02


class Load(threading.Thread):
    def __init__(self, client: str, phase: str, addresses: list[str]) -> None:
        name, command = client.split("=", 1)
        super().__init__(name=name, daemon=True)
        self.prefix = f"{name}:{phase}:"
        self.rounds: list[tuple[float, str]] = []
        self.is_stopping = False
        arguments = [*shlex.split(command), self.prefix, *addresses]
        self.process = subprocess.Popen(arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.start()

    def run(self) -> None:
        while not self.is_stopping:
            print(len(self.rounds), file=self.process.stdin, flush=True)
            result = self.process.stdout.readline().strip()
            self.rounds.append((time.monotonic(), result))
            time.sleep(PAUSE_SECONDS)

    def is_served(self, since: float) -> bool:
        assert self.process.poll() is None, f"{self.name} has ended"
        return sum(at > since and result == "ok" for at, result in self.rounds[-GOOD_ROUNDS:]) == GOOD_ROUNDS

    def count_failures(self, since: float) -> Counter[str]:
        return Counter(result for at, result in self.rounds if at > since and result != "ok")

    def measure_recovery(self, since: float) -> float:
        """Until two rounds have succeeded after the last failure; the first may have ended in time by chance."""
        failed_at = max([since, *(at for at, result in self.rounds if result != "ok")])
        return [at for at, _ in self.rounds if at > failed_at][1] - since


def wait_until_served(loads: list[Load]) -> None:
    now = time.monotonic()
    for load in loads:
        wait_until(f"{load.name} is served", lambda load=load: load.is_served(now))


@contextmanager
def run_loads(clients: list[str], phase: str, addresses: list[str]) -> Iterator[list[Load]]:
    loads = [Load(client, phase, addresses) for client in clients]
    try:
        wait_until_served(loads)
        yield loads
    except AssertionError:
        print({load.name: load.count_failures(0) for load in loads})
        raise
    finally:
        for load in loads:
            load.is_stopping = True
            load.join(TIMEOUT_SECONDS)
            load.process.kill()
            load.process.wait()


def restart_in_turn(clients: list[str], nodes: Nodes) -> Iterator[bool]:
    with run_loads(clients, "restart", nodes.addresses) as loads:
        started_at = time.monotonic()
        for port in nodes.ports:
            nodes.stop(port, signal.SIGTERM)
            wait_until_served(loads)
            nodes.start(port)
            nodes.wait_for_shares()
    for load in loads:
        failures = load.count_failures(started_at)
        counts = {int(ask(nodes.ports[0], f"GET {load.prefix}{key}:count")) for key in range(KEYS)}
        print(f"{load.name}, rolling restart: {len(load.rounds)} rounds, counted {counts}, failed {dict(failures)}")
        yield not failures and counts == {len(load.rounds)}


def kill_one(clients: list[str], nodes: Nodes, max_seconds: float) -> Iterator[bool]:
    with run_loads(clients, "kill", nodes.addresses) as loads:
        killed_at = time.monotonic()
        nodes.stop(nodes.ports[0], signal.SIGKILL)
        wait_until_served(loads)
    for load in loads:
        seconds, failures = load.measure_recovery(killed_at), load.count_failures(killed_at)
        print(f"{load.name}, kill: served again after {seconds:.1f} s, failed {dict(failures)}")
        yield seconds <= max_seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("clients", nargs="+", metavar="NAME=COMMAND")
    parser.add_argument("--max-seconds", type=float, default=float("inf"), help="bound for the failover")
    parser.add_argument("--delay", default="2s", help="shutdown.delay of the nodes, or default")
    args = parser.parse_args()
    with Nodes(3, **({} if args.delay == "default" else {"shutdown_delay": args.delay})) as nodes:
        results = [*restart_in_turn(args.clients, nodes), *kill_one(args.clients, nodes, args.max_seconds)]
        assert all(results), "a client has failed; see above"


if __name__ == "__main__":
    main()
