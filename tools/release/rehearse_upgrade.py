#!/usr/bin/env python3
"""Upgrades a cluster of the previous release node by node, under load, on loopback.
Needs the Python client: `pip install ./net/python`.

One node goes back and forward again. If the later programs support a higher cluster version, it is
raised, and the earlier release must then neither start on a member nor join; otherwise it must do
both. A second region and both relays stay on the earlier release. Exits with 0 if all that holds, no
request fails, and every acknowledged write is in both regions.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import coronet

OLD_VERSION = 3
"""The cluster version of the previous release, d0825069."""
WAIT_SECONDS = 90
CLIENTS = 4
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("CORONET_")}
ENVIRONMENT["CORONET_CLUSTER_CREATE"] = "true"


def require(is_true: object, what: str) -> None:
    if not is_true:
        sys.exit(f"FAILED: {what}")


def wait_until(what: str, is_done: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not is_done():
        require(time.monotonic() < deadline, f"{what}: not within {WAIT_SECONDS} s")
        time.sleep(0.2)
    print(what, flush=True)


@dataclass
class Node:
    work: Path
    cleanup: ExitStack
    port: int
    cluster_setting: str
    process: subprocess.Popen[bytes] = field(init=False)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def read_log(self) -> str:
        return (self.work / f"{self.port}.log").read_text()

    def spawn(self, *words: str | Path) -> subprocess.Popen[bytes]:
        with (self.work / f"{self.port}.log").open("ab") as log:
            process = subprocess.Popen(words, env=ENVIRONMENT, stdout=log, stderr=log)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)
        return process

    def start(self, programs: Path) -> None:
        settings = self.work / f"{self.port}.toml"
        settings.write_text(
            f'data_dir = "{self.work}/{self.port}"\npartitions = 16\ncores.data = 1\n'
            f'listen.clients = "{self.address}"\nlisten.peers = "127.0.0.1:{self.port + 1}"\n'
            f'listen.http = "127.0.0.1:{self.port + 2}"\nmemory.block_cache = "16 MiB"\n'
            f'memory.memtable = "1 MiB"\ncluster.{self.cluster_setting}\n'
        )
        self.process = self.spawn(programs / "coronetd", "--config", settings)

    def restart(self, programs: Path) -> None:
        self.process.terminate()
        self.process.wait(WAIT_SECONDS)
        self.start(programs)

    def call(self, programs: Path, line: str) -> subprocess.CompletedProcess[str]:
        words = [str(programs / "coronet"), "--addr", self.address, *line.split()]
        return subprocess.run(words, env=ENVIRONMENT, capture_output=True, text=True, check=False)

    def read_status(self, programs: Path) -> Any:
        """`None` unless the node reaches all others."""
        done = self.call(programs, "status --json")
        return json.loads(done.stdout) if done.returncode == 0 else None

    def read_versions(self, programs: Path) -> tuple[int, int] | None:
        """The cluster version, and the highest one that any node supports."""
        if not (status := self.read_status(programs)) or status["cluster_version"] is None:
            return None
        supported = [node["supported_version"] for node in status["nodes"]]
        return None if None in supported else (status["cluster_version"], max(supported))


def wait_for_version(version: int, nodes: list[Node], programs: Path) -> int:
    """Returns the highest version that any node supports."""
    seen: set[tuple[int, int] | None] = set()

    def is_agreed() -> bool:
        seen.clear()
        seen.update(node.read_versions(programs) for node in nodes)
        return len(seen) == 1 and all(versions and versions[0] == version for versions in seen)

    wait_until(f"{len(nodes)} nodes use cluster version {version}", is_agreed)
    return next(filter(None, seen))[1]


def start_old_cluster(nodes: list[Node], old: Path) -> None:
    for node in nodes:
        node.start(old)
    supported = wait_for_version(OLD_VERSION, nodes, old)
    require(supported == OLD_VERSION, f"{old} supports cluster version {supported}: update OLD_VERSION")


class Load:
    """Clients with default settings that write, read back and count."""

    def __init__(self, addresses: str) -> None:
        self.written: list[str] = []
        self.failures: list[str] = []
        self._is_over = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(addresses, n)) for n in range(CLIENTS)
        ]
        for thread in self._threads:
            thread.start()

    def _run(self, addresses: str, number: int) -> None:
        try:
            with coronet.Client(addresses) as client:
                while not self._is_over.wait(0.005):
                    key = f"key/{number}/{len(self.written)}"
                    client.put(key, key)
                    client.mutate(f"count/{number}", coronet.Mutation.increment(1))
                    if client.get(key).value != key.encode():
                        self.failures.append(f"{key} is not read back")
                    self.written.append(key)
        except coronet.CoronetError as error:
            self.failures.append(str(error))

    def wait_for_writes(self) -> None:
        goal = len(self.written) + 300
        wait_until("  300 more keys", lambda: len(self.written) >= goal or self.failures)
        require(not self.failures, str(self.failures))

    def stop(self) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def is_stored_at(self, node: Node) -> bool:
        with coronet.Client(node.address) as client:
            keys = {listed.key.decode() for listed in client.list_keys("key/")}
            counts = [client.get(f"count/{n}").typed_value for n in range(CLIENTS)]
        total = sum(count for count in counts if isinstance(count, int))
        return keys == set(self.written) and total == len(self.written)


def rehearse(old: Path, new: Path, port: int, cleanup: ExitStack) -> None:
    work = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))

    def start_region(ports: list[int]) -> list[Node]:
        peers = json.dumps([f"127.0.0.1:{port + 1}" for port in ports])
        nodes = [Node(work, cleanup, port, f"initial_nodes = {peers}") for port in ports]
        start_old_cluster(nodes, old)
        return nodes

    east, (west,) = start_region([port, port + 10, port + 20]), start_region([port + 30])
    first, second, third = east
    addresses = ",".join(node.address for node in east)

    def pair(node: Node, own: str, other: str) -> None:
        wait_until("paired", lambda: node.call(old, f"region add other {other} --yes").returncode == 0)
        node.spawn(old / "coronet", "--addr", own, "region", "relay")

    def install(node: Node, programs: Path) -> None:
        node.restart(programs)
        wait_until(f"{node.address} runs {programs}", lambda: all(n.read_status(new) for n in east))
        load.wait_for_writes()

    pair(first, addresses, west.address)
    pair(west, west.address, addresses)
    load = Load(addresses)
    cleanup.callback(load.stop)
    load.wait_for_writes()
    install(first, new)
    newest = wait_for_version(OLD_VERSION, [first], new)
    has_raise = newest > OLD_VERSION
    print(f"a raise to version {newest} follows" if has_raise else "no raise follows")
    install(second, new)
    print(third.call(new, "status").stdout, end="")
    early = first.call(new, "cluster upgrade --yes")
    is_refused = early.returncode != 0 and third.address in early.stderr
    require(is_refused if has_raise else early.returncode == 0, f"an early raise: {early}")
    install(third, new)
    install(first, old)
    install(first, new)
    raised = second.call(new, "cluster upgrade --yes")
    require(raised.returncode == 0, f"the raise: {raised}")
    wait_for_version(newest, east, new)
    load.wait_for_writes()
    if has_raise:
        third.restart(old)
        require(third.process.wait(WAIT_SECONDS) != 0, "the old release starts after the raise")
        print(third.read_log().splitlines()[-1])
    else:
        install(third, old)
    install(third, new)

    joiner = Node(work, cleanup, port + 40, f'join = "{first.address}"')
    joiner.start(old)
    if has_raise:
        wait_until("the old release cannot join", lambda: "upgrade" in joiner.read_log())
        joiner.restart(new)
    wait_for_version(newest, [joiner, *east], new)
    moved = first.call(old, "cluster commit --wait")
    require(moved.returncode == 0, f"a change by the old coronet: {moved}")
    load.wait_for_writes()
    load.stop()
    require(not load.failures, str(load.failures))
    wait_until("both regions have all writes", lambda: all(map(load.is_stored_at, [first, west])))
    west.call(old, "put from-west value")
    wait_until("in both directions", lambda: first.call(new, "get from-west").stdout == "value")
    print(f"passed: {3 * len(load.written)} requests, none failed")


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
