"""Nodes on loopback that dial each other through proxies, which can cut one of them off."""

import asyncio
import os
import shutil
import subprocess
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from coronet import AsyncClient, CoronetError

HOST = "127.0.0.1"
INITIAL_NODES = 3
WAIT_SECONDS = 180
CLIENTS, PEERS, HTTP, PROXY, RESP = range(5)
"""Offsets of a node's ports."""
SENDER = slice(22, 38)
"""The node id in the first frame of a peer connection."""
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("CORONET_")}


async def wait_until(what: str, is_reached: Callable[[], Awaitable[bool]]) -> None:
    try:
        async with asyncio.timeout(WAIT_SECONDS):
            while not await is_reached():
                await asyncio.sleep(0.3)
    except TimeoutError:
        raise RuntimeError(f"waited {WAIT_SECONDS} s in vain until {what}") from None


class Nodes:
    def __init__(self, programs: Path, first_programs: Path, directory: Path, first_port: int) -> None:
        """A node runs `first_programs` until its upgrade."""
        self._programs = programs
        self._first_programs = first_programs
        self._upgraded: set[int] = set()
        self._seeds: dict[int, int] = {}
        """The node through which a node has joined."""
        self._directory = directory
        self._first_port = first_port
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._proxies: list[asyncio.Server] = []
        self._numbers: dict[int, int] = {}
        self.isolated: int | None = None
        """Its traffic is held back, and arrives late if the connection survives."""

    def port(self, node: int, offset: int) -> int:
        return self._first_port + 10 * node + offset

    def address(self, node: int, offset: int = CLIENTS) -> str:
        return f"{HOST}:{self.port(node, offset)}"

    async def add(self, node: int) -> None:
        self._proxies.append(await asyncio.start_server(partial(self._forward, node), HOST, self.port(node, PROXY)))
        await self.start(node)

    async def start(self, node: int, replaced_id: str | None = None) -> None:
        settings = {
            "LISTEN_PEERS": self.address(node, PEERS),
            "LISTEN_HTTP": self.address(node, HTTP),
            "LISTEN_RESP": self.address(node, RESP),
            "CLUSTER_ADVERTISE_ADDRESS": self.address(node, PROXY),
            "PARTITIONS": "16",
        }
        if node < INITIAL_NODES and node not in self._seeds:
            settings["CLUSTER_INITIAL_NODES"] = ",".join(self.address(peer, PROXY) for peer in range(INITIAL_NODES))
        else:
            settings["CLUSTER_JOIN"] = self.address(self._seeds.get(node, 0))
        if replaced_id:
            settings["CLUSTER_REPLACE"] = replaced_id
        programs = self._programs if node in self._upgraded else self._first_programs
        environment = ENVIRONMENT | {f"CORONET_{name}": value for name, value in settings.items()}
        cpus = sorted(os.sched_getaffinity(0))
        command = ["taskset", "-c", str(cpus[node % len(cpus)]), str(programs / "coronetd"), "dev"]
        command += ["--cores", "1", "--port", str(self.port(node, CLIENTS)), "--data-dir", f"node-{node}"]
        with (self._directory / f"node-{node}.log").open("ab") as log:
            self._processes[node] = subprocess.Popen(
                command, cwd=self._directory, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        await wait_until(f"node {node} responds", partial(self._learn_id, node))

    async def replace_disk(self, node: int) -> None:
        """Returns after the rebuild, so that only one replica at a time lacks its data."""
        await self.wait_for_health()
        self.kill(node)
        shutil.rmtree(self._directory / f"node-{node}")
        self._seeds[node] = max(self._processes)
        await self.start(node, next(f"{id:032x}" for id, number in self._numbers.items() if number == node))
        await self.wait_for_health()

    async def upgrade(self, node: int) -> None:
        await self.wait_for_health()
        process = self._processes.pop(node)
        process.terminate()
        try:
            await asyncio.to_thread(process.wait, WAIT_SECONDS)
        finally:
            process.kill()
        self._upgraded.add(node)
        await self.start(node)
        await self.wait_for_health()

    async def wait_for_health(self) -> None:
        await self.repeat_command("status")

    async def repeat_command(self, *words: str) -> None:
        async def has_succeeded() -> bool:
            self.check_running()
            return (await self.run_command(*words)).returncode == 0

        await wait_until(f"`coronet {' '.join(words)}` succeeds", has_succeeded)

    async def _learn_id(self, node: int) -> bool:
        self.check_running()
        with suppress(CoronetError):
            async with AsyncClient(self.address(node), pinned=True) as client:
                self._numbers[int((await client.route("any")).node, 16)] = node
                return True
        return False

    def check_running(self) -> None:
        for node, process in self._processes.items():
            if process.poll() is not None:
                raise RuntimeError(f"node {node} has exited with code {process.returncode}: see its log")

    def kill(self, node: int) -> None:
        process = self._processes.pop(node)
        process.kill()
        process.wait()

    def send_signal(self, node: int, number: int) -> None:
        self._processes[node].send_signal(number)

    def close(self) -> None:
        self.isolated = None
        for node in list(self._processes):
            self.kill(node)
        for proxy in self._proxies:
            proxy.close()

    async def run_command(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [str(self._programs / "coronet"), "--addr", self.address(1), *words]
        return await asyncio.to_thread(
            lambda: subprocess.run(
                command, env=ENVIRONMENT, input="", capture_output=True, text=True, timeout=WAIT_SECONDS
            )
        )

    async def _forward(self, node: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
            with suppress(OSError):
                while data := await source.read(1 << 16):
                    while self.isolated in (node, self._numbers.get(sender, -1)):
                        await asyncio.sleep(0.05)
                    sink.write(data)
                    await sink.drain()
            sink.close()

        with suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            start = await reader.readexactly(SENDER.stop)
            sender = int.from_bytes(start[SENDER], "little")
            node_reader, node_writer = await asyncio.open_connection(HOST, self.port(node, PEERS))
            node_writer.write(start)
            await asyncio.gather(copy(reader, node_writer), copy(node_reader, writer))
        writer.close()
