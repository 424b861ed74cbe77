"""Clients that read, create, replace and delete busy and resting keys, and record what they are told."""

import asyncio
import random
from dataclasses import dataclass
from time import monotonic, monotonic_ns
from typing import Literal

from coronet import AsyncClient, Condition, ConditionFailedError, CoronetError, GetResponse
from coronet.options import WriteOptions

KEYS = [f"key-{number}" for number in range(6)]
RESTING_KEYS = [f"resting-{number}" for number in range(64)]
"""All clients use the same one for `TURN_SECONDS`, so nodes race for a key that has rested for over a second."""
TURN_SECONDS = 0.02
MAX_PAUSE_SECONDS = 0.02
LARGE_BYTES = 1024
# A deletion in doubt explains any later loss of a value, so half of the keys get none without a condition.
DELETED_KEYS = {*KEYS[::2], *RESTING_KEYS[::2]}

type Request = Literal["get_linearizable", "write_if", "get", "write", "redis_get", "redis_write"]
type Seen = dict[str, tuple[str, Condition]]

CONDITIONAL_REQUESTS: dict[Request, int] = {"get_linearizable": 3, "write_if": 7}
"""With their weights."""
ALL_REQUESTS: dict[Request, int] = {"get_linearizable": 1, "write_if": 3, "get": 3, "write": 3}


@dataclass
class Operation:
    """The input of main.go and siblings.py. It has the names of values, and "" for no value."""

    client: int
    key: str
    request: Request
    start: int
    end: int = 0
    outcome: Literal["read", "applied", "failed", "unknown", "refused"] = "read"
    expected: str = ""
    value: str = ""
    found: str = ""
    error: str = ""


def encode_value(name: str) -> str:
    return (f"{name}:" * LARGE_BYTES)[: LARGE_BYTES if name.endswith("L") else len(name) + 1]


def decode_value(value: str) -> str:
    """A value that is empty, cut or mixed up gives a name that no client has written."""
    name = value.partition(":")[0]
    return name if name and value == encode_value(name) else repr(value)


def join_values(found: GetResponse) -> str:
    """Siblings give a name that no client has written."""
    return "+".join(decode_value(sibling.value.decode()) for sibling in found.siblings)


class Worker:
    def __init__(
        self, number: int, client: AsyncClient, requests: dict[Request, int], shared: Seen, is_plain: bool
    ) -> None:
        """The workers share what they have seen of resting keys; otherwise few conditions on them would hold."""
        self.history: list[Operation] = []
        self._number = number
        self._client = client
        self._requests = requests
        self._is_plain = is_plain
        self._own: Seen = {}
        self._shared = shared
        self._write_options: WriteOptions = {}

    async def run(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            key = random.choice(KEYS)
            *busy, resting = random.choices(list(self._requests), list(self._requests.values()), k=4)
            for request in busy:
                await self.run_operation(key, request)
            await self.run_operation(RESTING_KEYS[int(monotonic() / TURN_SECONDS) % len(RESTING_KEYS)], resting)
            await asyncio.sleep(random.uniform(0, MAX_PAUSE_SECONDS))

    async def read(self, key: str) -> bool:
        return await self.run_operation(key, "get_linearizable")

    async def run_operation(self, key: str, request: Request) -> bool:
        """Returns whether it got an answer."""
        op = Operation(self._number, key, request, monotonic_ns())
        try:
            await self._send(op)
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

    async def _send(self, op: Operation) -> None:
        await {"write_if": self._write_if, "write": self._write}.get(op.request, self._read)(op)

    def _select_seen(self, key: str) -> Seen:
        return self._own if key in KEYS else self._shared

    def _observe(self, op: Operation, found: GetResponse) -> None:
        op.found = join_values(found)
        self._select_seen(op.key)[op.key] = op.found, found.unchanged

    def _choose_value(self, can_delete: bool) -> str:
        if can_delete and random.random() < 0.15:
            return ""
        return f"{self._number}.{len(self.history)}{random.choice(['', 'L'])}"

    async def _read(self, op: Operation) -> None:
        if self._is_plain:
            self._observe(op, await self._client.get(op.key, last_write_wins=True))
        elif op.request == "get":
            self._observe(op, await self._client.get(op.key, quorum_mode="strict"))
        else:
            self._observe(op, await self._client.get_linearizable(op.key))

    async def _write(self, op: Operation) -> None:
        op.value = self._choose_value(op.key in DELETED_KEYS)
        await self._store(op, None)

    async def _write_if(self, op: Operation) -> None:
        op.expected, condition = self._select_seen(op.key).get(op.key, ("", "absent"))
        op.value = self._choose_value(bool(op.expected))
        if self._is_plain:
            await self._read(op)
            if op.found != op.expected:
                op.outcome = "failed"
                return
        await self._store(op, None if self._is_plain else condition)

    async def _store(self, op: Operation, condition: Condition | None) -> None:
        client, key, value, options = self._client, op.key, encode_value(op.value), self._write_options
        if condition is None:
            write = client.put(key, value, **options) if op.value else client.delete(key, **options)
        else:
            write = client.put_if(key, value, condition) if op.value else client.delete_if(key, condition)
        written = await write
        op.outcome = "applied"
        self._select_seen(key)[key] = op.value, written.context if op.value else "absent"
