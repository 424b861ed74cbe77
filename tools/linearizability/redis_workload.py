"""Redis clients that send plain commands for a few keys, and record what they are told.

After a timeout a client goes on at the next node. The last key is a set with one member.
"""

import asyncio
import random
from collections import Counter
from dataclasses import dataclass
from time import monotonic_ns
from typing import Literal

from workload import KEYS, MAX_PAUSE_SECONDS

TIMEOUT_SECONDS = 3
# Each write in doubt doubles the search of the checker, so a name is then only read.
MAX_UNKNOWN_WRITES = 5
# No key expires during a run.
LIFETIME = "86400"
COMMANDS = ["GET", "GET", "TTL", "SET", "SET", "INCR", "INCR", "DEL", "EXPIRE", "PERSIST"]
SET_COMMANDS = ["SCARD", "SCARD", "TTL", "SADD", "SADD", "SREM", "DEL", "EXPIRE", "PERSIST"]
READS = ("GET", "SCARD", "TTL")
REFUSALS = ("-NOREPLICAS", "-BUSY")

type Outcome = Literal["read", "applied", "unknown", "refused"]


@dataclass
class Reply:
    outcome: Outcome = "refused"
    found: str | None = None
    error: str = ""


class RedisClient:
    def __init__(self, addresses: list[tuple[str, int]], first: int) -> None:
        self._addresses = addresses
        self._node = first % len(addresses)
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def send(self, words: list[str]) -> Reply:
        reply = Reply()
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                await self._exchange(words, reply)
        except (OSError, asyncio.IncompleteReadError) as error:
            reply.error = repr(error)
            if self._streams:
                self._streams[1].close()
            self._streams = None
            self._node = (self._node + 1) % len(self._addresses)
        return reply

    async def _exchange(self, words: list[str], reply: Reply) -> None:
        address = self._addresses[self._node]
        reader, writer = self._streams = self._streams or await asyncio.open_connection(*address)
        is_read = words[0] in READS
        reply.outcome = "refused" if is_read else "unknown"
        writer.write(f"{' '.join(words)}\r\n".encode())
        line = (await reader.readuntil(b"\r\n")).decode().strip()
        if line.startswith("-"):
            reply.error = line
            reply.outcome = "refused" if line.startswith(REFUSALS) else reply.outcome
            return
        if not line.startswith("$"):
            reply.found = line[1:]
        elif line != "$-1":
            reply.found = (await reader.readuntil(b"\r\n")).decode().strip()
        reply.outcome = "read" if is_read else "applied"


@dataclass
class Command:
    """The input of commands.go."""

    client: int
    key: str
    name: str
    command: str
    start: int
    value: str = ""
    end: int = 0
    outcome: Outcome = "refused"
    found: str = ""
    error: str = ""


class Names:
    """The names under which the keys are stored."""

    def __init__(self) -> None:
        self.of_key = {key: [key] for key in KEYS}
        self._unknown_writes: Counter[str] = Counter()

    def record_unknown_write(self, op: Command) -> None:
        self._unknown_writes[op.name] += 1
        if self._unknown_writes[op.name] == MAX_UNKNOWN_WRITES:
            self.of_key[op.key].append(f"{op.key}.{len(self.of_key[op.key])}")


def list_commands(key: str) -> list[str]:
    """The first one reads the value."""
    return SET_COMMANDS if key == KEYS[-1] else COMMANDS


class RedisWorker:
    def __init__(self, number: int, client: RedisClient, names: Names) -> None:
        self.history: list[Command] = []
        self._number = number
        self._client = client
        self._names = names

    async def run(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            key = random.choice(KEYS)
            names = self._names.of_key[key]
            for _ in range(3):
                await self._run_command(key, names[-1], random.choice(list_commands(key)))
            await self._run_command(key, random.choice(names), list_commands(key)[0])
            await asyncio.sleep(random.uniform(0, MAX_PAUSE_SECONDS))

    async def read(self, key: str) -> bool:
        """Returns whether it got all answers."""
        return all([await self._run_command(key, name, list_commands(key)[0]) for name in self._names.of_key[key]])

    async def _run_command(self, key: str, name: str, command: str) -> bool:
        op = Command(self._number, key, name, command, monotonic_ns())
        if command == "SET":
            # Increments reach no other value that is set.
            op.value = f"{self._number + 1}{len(self.history):07}0000"
        arguments = {"SET": [op.value], "SADD": ["m"], "SREM": ["m"], "EXPIRE": [LIFETIME]}.get(command, [])
        reply = await self._client.send([command, name, *arguments])
        op.outcome, op.found, op.error = reply.outcome, reply.found or "", reply.error
        op.end = monotonic_ns()
        self.history.append(op)
        if op.outcome == "unknown":
            self._names.record_unknown_write(op)
        if op.error:
            await asyncio.sleep(0.1)
        return not op.error
