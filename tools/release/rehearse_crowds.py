#!/usr/bin/env python3
"""Upgrades three nodes one by one, and raises the cluster version, while Redis clients crowd on three keys.

The clients draw tickets, replace a page and add to a large set. Exits with 0 if no ticket was drawn twice, no
acknowledged write is lost, and all three kinds have succeeded at every stage.
"""

import argparse
import json
import socket
import tempfile
import threading
from collections import Counter
from contextlib import ExitStack
from itertools import count
from pathlib import Path

from rehearse_upgrade import OLD_VERSION, Node, require, start_old_cluster, wait_for_version, wait_until

CLIENTS = 24
RESP_OFFSET = 3
SET_MEMBERS = 1000
PAGE_BYTES = 40_000


def call(node: Node, *commands: str) -> bytes:
    """Returns the last line of the last reply, which must be no array of several elements."""
    with socket.create_connection(("127.0.0.1", node.port + RESP_OFFSET), timeout=15) as client:
        for words in map(str.split, commands):
            lines = [f"*{len(words)}", *(f"${len(word)}\r\n{word}" for word in words), ""]
            client.sendall("\r\n".join(lines).encode())
        with client.makefile("rb") as replies:
            for _ in commands:
                line = replies.readline()
                while line.startswith((b"*", b"$")) and line != b"$-1\r\n":
                    line = replies.readline()
                if line.startswith(b"-") or not line:
                    raise OSError(line)
            return line.strip(b":+\r\n")


class Crowd:
    def __init__(self, nodes: list[Node]) -> None:
        self.tickets: list[int] = []
        self.members: list[int] = []
        self.pages: list[int] = []
        self.failures: list[str] = []
        self._numbers = count()
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(nodes[n % 3], n // 3 % 4)) for n in range(CLIENTS)]
        for thread in self._threads:
            thread.start()

    def _run(self, node: Node, role: int) -> None:
        while not self._is_over.wait(0.01):
            number = next(self._numbers)
            try:
                if role == 0:
                    call(node, f"SET page {number:0{PAGE_BYTES}}")
                    self.pages.append(number)
                elif role == 1:
                    call(node, f"SADD set {number}")
                    self.members.append(number)
                else:
                    self.tickets.append(int(call(node, "MULTI", "INCR tickets", "EXEC")))
            except ConnectionRefusedError:
                self._is_over.wait(0.1)
            except OSError:
                self.failures.append(["page", "member", "ticket", "ticket"][role])

    def wait_for_progress(self, stage: str) -> None:
        goals = [(done, len(done) + 100) for done in (self.tickets, self.members, self.pages)]
        wait_until(f"{stage}: 100 more of each kind", lambda: all(len(done) >= goal for done, goal in goals))

    def stop(self) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def check(self, node: Node) -> None:
        failures = Counter(self.failures)
        last = int(call(node, "MULTI", "INCRBY tickets 0", "EXEC"))
        require(len(set(self.tickets)) == len(self.tickets), "a ticket was drawn twice")
        require(max(self.tickets) <= last <= len(self.tickets) + failures["ticket"], f"the last ticket is {last}")
        lost = [member for member in self.members if call(node, f"SISMEMBER set {member}") != b"1"]
        require(not lost, f"lost members: {lost}")
        require(int(call(node, "GET page")[-20:]) >= self.pages[-CLIENTS * 4], "the page is an old one")


def rehearse(old: Path, new: Path, port: int, cleanup: ExitStack) -> None:
    work = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
    ports = [port, port + 10, port + 20]
    founders = f"initial_nodes = {json.dumps([f'127.0.0.1:{it + 1}' for it in ports])}"
    nodes = [Node(work, cleanup, it, f'{founders}\nlisten.resp = "127.0.0.1:{it + RESP_OFFSET}"') for it in ports]
    start_old_cluster(nodes, old)
    call(nodes[0], "SADD set " + " ".join(f"member{number}" for number in range(SET_MEMBERS)))
    crowd = Crowd(nodes)
    cleanup.callback(crowd.stop)
    crowd.wait_for_progress("the old release")
    for node in nodes:
        node.restart(new)
        wait_until(f"{node.address} runs {new}", lambda: all(it.read_status(new) for it in nodes))
        crowd.wait_for_progress("mixed releases")
    newest = wait_for_version(OLD_VERSION, nodes, new)
    raised = nodes[0].call(new, "cluster upgrade --yes")
    require(raised.returncode == 0, f"the raise: {raised}")
    wait_for_version(newest, nodes, new)
    for _ in range(3):
        crowd.wait_for_progress("the new version")
    crowd.stop()
    for node in nodes:
        crowd.check(node)
    counts = f"{len(crowd.tickets)} tickets, {len(crowd.members)} members, {len(crowd.pages)} pages"
    print(f"passed: {counts}; failed: {dict(Counter(crowd.failures))}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, help="directory with coronet and coronetd of the previous release")
    parser.add_argument("new", type=Path, help="directory with the new ones")
    parser.add_argument("--port", type=int, default=14700, help="first of 30 ports")
    args = parser.parse_args()
    with ExitStack() as cleanup:
        rehearse(args.old, args.new, args.port, cleanup)


if __name__ == "__main__":
    main()
