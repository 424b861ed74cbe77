"""Clients that read, create, replace and delete a few keys, and record what they are told."""

import asyncio
import random
from dataclasses import dataclass
from time import monotonic_ns
from typing import Literal

from coronet import AsyncClient, Condition, ConditionFailedError, CoronetError, GetResponse

KEYS = [f"key-{number}" for number in range(6)]
MAX_PAUSE_SECONDS = 0.02


@dataclass
class Operation:
    """The input of main.go."""

    client: int
    key: str
    start: int
    end: int = 0
    outcome: Literal["read", "applied", "failed", "unknown", "refused"] = "read"
    expected: str = ""
    value: str = ""
    found: str = ""
    error: str = ""


def join_values(found: GetResponse) -> str:
    """Siblings give a value that no client has written."""
    return "+".join(sibling.value.decode() for sibling in found.siblings)


class Worker:
    def __init__(self, number: int, client: AsyncClient, is_plain: bool) -> None:
        self.history: list[Operation] = []
        self._number = number
        self._client = client
        self._is_plain = is_plain
        self._seen: dict[str, tuple[str, Condition]] = dict.fromkeys(KEYS, ("", "absent"))

    async def run(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            key = random.choice(KEYS)
            for _ in range(3):
                await self.run_operation(key, is_read=random.random() < 0.3)
            await asyncio.sleep(random.uniform(0, MAX_PAUSE_SECONDS))

    async def read(self, key: str) -> bool:
        return await self.run_operation(key, is_read=True)

    async def run_operation(self, key: str, is_read: bool) -> bool:
        """Returns whether it got an answer."""
        op = Operation(self._number, key, monotonic_ns())
        try:
            await (self._read(op) if is_read else self._write(op))
        except ConditionFailedError as error:
            op.outcome = "failed"
            self._observe(op, error.current)
        except CoronetError as error:
            op.outcome = "unknown" if error.possibly_applied else "refused"
            op.error = str(error)
        op.end = monotonic_ns()
        self.history.append(op)
        if op.error:
            await asyncio.sleep(0.1)
        return not op.error

    def _observe(self, op: Operation, found: GetResponse) -> None:
        op.found = join_values(found)
        self._seen[op.key] = op.found, found.unchanged

    async def _read(self, op: Operation) -> None:
        if self._is_plain:
            self._observe(op, await self._client.get(op.key, last_write_wins=True))
        else:
            self._observe(op, await self._client.get_linearizable(op.key))

    async def _write(self, op: Operation) -> None:
        op.expected, condition = self._seen[op.key]
        if not op.expected or random.random() < 0.9:
            op.value = f"{self._number}.{len(self.history)}"
        client = self._client
        if self._is_plain:
            await self._read(op)
            if op.found != op.expected:
                op.outcome = "failed"
                return
            write = client.put(op.key, op.value) if op.value else client.delete(op.key)
        else:
            write = client.put_if(op.key, op.value, condition) if op.value else client.delete_if(op.key, condition)
        written = await write
        op.outcome = "applied"
        self._seen[op.key] = op.value, written.context if op.value else "absent"
