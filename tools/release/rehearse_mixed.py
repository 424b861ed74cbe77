#!/usr/bin/env python3
"""Runs conditional writes on a cluster with nodes of two releases, through joins and repairs, on loopback.

Clients raise shared counters with compare-and-set. Exits with 0 if each number was granted once, none
is lost, and anti-entropy has repaired keys.
"""

import argparse
import json
import tempfile
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

# This import also puts the client library on the path.
from rehearse_upgrade import Node, require, start_old_cluster, wait_until

# isort: split
import coronet

KEYS = [f"ticket/{n}" for n in range(8)]
MISSED_KEYS = 200


class Tickets:
    """One client for each node, so that all of them propose."""

    def __init__(self) -> None:
        self.granted: list[tuple[str, int]] = []
        self.in_doubt: set[tuple[str, int]] = set()
        self.errors: list[str] = []
        self._is_over = threading.Event()
        self._threads: list[threading.Thread] = []

    def add_client(self, node: Node) -> None:
        self._threads.append(threading.Thread(target=self._run, args=(node.address,)))
        self._threads[-1].start()

    def _run(self, address: str) -> None:
        with coronet.Client(address) as client:
            while not self._is_over.wait(0.005):
                for key in KEYS:
                    self._take(client, key)

    def _take(self, client: coronet.Client, key: str) -> None:
        number = 0
        try:
            with suppress(coronet.ConditionFailedError):
                read = client.get_linearizable(key)
                number = int(read.value or 0) + 1
                client.put_if(key, str(number), read.context if read.value else "absent")
                self.granted.append((key, number))
        except coronet.CoronetError as error:
            self.errors.append(str(error))
            if error.possibly_applied:
                self.in_doubt.add((key, number))

    def wait_for_grants(self) -> None:
        goal = len(self.granted) + 200
        wait_until("  200 more numbers", lambda: len(self.granted) >= goal)

    def stop(self) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def check(self, node: Node) -> None:
        granted = set(self.granted)
        require(len(granted) == len(self.granted), "a number was granted twice")
        with coronet.Client(node.address) as client:
            last = {key: int(client.get_linearizable(key).value or 0) for key in KEYS}
        stored = {(key, number) for key in KEYS for number in range(1, last[key] + 1)}
        require(granted <= stored, f"lost: {granted - stored}")
        require(stored <= granted | self.in_doubt, f"never granted: {stored - granted - self.in_doubt}")


def count_repaired_keys(nodes: list[Node], programs: Path) -> int:
    counters = (json.loads(node.call(programs, "stats --json").stdout) for node in nodes)
    return sum(int(it["cluster.repair_keys_repaired"]) for it in counters)


def rehearse(old: Path, new: Path, port: int, cleanup: ExitStack) -> None:
    work = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
    founders = f"initial_nodes = {json.dumps([f'127.0.0.1:{port + n + 1}' for n in (0, 10, 20)])}"
    settings = [founders] * 3 + [f'join = "127.0.0.1:{port}"'] * 2
    # With few hints, it takes a repair to bring a node the writes that it has missed.
    settings = [f'{setting}\ncluster.max_hint_bytes = "1 KiB"' for setting in settings]
    nodes = [Node(work, cleanup, port + 10 * n, setting) for n, setting in enumerate(settings)]
    programs = [old, old, new, old, new]
    first = nodes[0]
    tickets = Tickets()
    cleanup.callback(tickets.stop)

    def wait_for(members: list[Node]) -> None:
        wait_until(f"{len(members)} nodes serve", lambda: all(node.read_status(new) for node in members))

    start_old_cluster(nodes[:3], old)
    nodes[2].restart(programs[2])
    wait_for(nodes[:3])
    for node in nodes[:3]:
        tickets.add_client(node)
    tickets.wait_for_grants()
    for count in (4, 5):
        joiner = nodes[count - 1]
        joiner.start(programs[count - 1])
        wait_for(nodes[:count])
        epoch = first.read_status(new)["epoch"]
        require(first.call(new, "cluster commit --wait").returncode == 0, "the join")
        wait_for(nodes[:count])
        require(first.read_status(new)["epoch"] > epoch, "the placement has not changed")
        tickets.add_client(joiner)
        tickets.wait_for_grants()
    require(not tickets.errors, f"requests have failed during the joins: {tickets.errors[:3]}")
    for index in (1, 2):
        absent = nodes[index]
        absent.process.terminate()
        absent.process.wait()
        with coronet.Client(first.address) as client:
            for n in range(MISSED_KEYS):
                client.put_if(f"missed/{index}/{n}", "value", "absent")
        tickets.wait_for_grants()
        absent.start(programs[index])
        wait_for(nodes)
        require(first.call(new, "repair").returncode == 0, "the repair")
        tickets.wait_for_grants()
    repaired = count_repaired_keys(nodes, new)
    require(repaired >= MISSED_KEYS // 10, f"only {repaired} keys were repaired")
    tickets.stop()
    for node in nodes:
        tickets.check(node)
    print(first.call(new, "status").stdout, end="")
    print(f"passed: {len(tickets.granted)} numbers, {len(tickets.errors)} errors, {repaired} keys repaired")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="directory with coronet and coronetd of the previous release")
    parser.add_argument("new", type=Path, help="directory with the new ones")
    parser.add_argument("--port", type=int, default=14700, help="first of 50 ports")
    args = parser.parse_args()
    with ExitStack() as cleanup:
        rehearse(args.old, args.new, args.port, cleanup)


if __name__ == "__main__":
    main()
