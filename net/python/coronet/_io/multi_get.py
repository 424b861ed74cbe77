"""Reads many keys: one MULTI_GET per core of a standalone node, otherwise one GET per key."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

from .._core.batches import KeyBatch, split_by_core
from .._core.call import Operation
from .._core.frame import Op, Reply, Request
from .._core.replies import decode_results, decode_siblings
from .._core.requests import Keyspace, build_lookup, build_multi_get
from .._core.routing import Target
from .._core.settings import RequestSettings
from ..errors import BusyError, CoronetError, InvalidSizeError
from ..responses import GetResponse
from .session import Session

T = TypeVar("T")

_MAX_CONCURRENT_REQUESTS = 256


class MultiGet:
    def __init__(self, session: Session, keyspace: Keyspace, options: RequestSettings) -> None:
        self._session = session
        self._keyspace = keyspace
        self._options = options
        self._results: dict[bytes, GetResponse | CoronetError] = {}

    async def read_keys(self, keys: Iterable[bytes | str]) -> list[GetResponse | CoronetError]:
        cluster = await self._session.ensure_cluster()
        checked: list[bytes | InvalidSizeError] = []
        for key in keys:
            try:
                checked.append(cluster.layout.limits.encode_key(key))
            except InvalidSizeError as error:
                checked.append(error)
        valid = dict.fromkeys(key for key in checked if isinstance(key, bytes))
        if cluster.router.topology is None:
            await _run_concurrently(self._read_batch, list(split_by_core(valid, cluster.layout)))
        await _run_concurrently(self._read_key, [key for key in valid if key not in self._results])
        return [self._results[key] if isinstance(key, bytes) else key for key in checked]

    async def _read_batch(self, batch: KeyBatch) -> None:
        """Leaves out the keys for which the node was busy, so that they are retried one by one."""
        try:
            reply = await self._send_request(build_multi_get(batch.keys), Target(core=batch.core))
            for key, result in zip(batch.keys, decode_results(reply, len(batch.keys)), strict=True):
                if isinstance(result, CoronetError):
                    self._keyspace.add_name(result)
                if not isinstance(result, BusyError):
                    self._results[key] = result
        except CoronetError as error:
            self._results.update(dict.fromkeys(batch.keys, error))

    async def _read_key(self, key: bytes) -> None:
        try:
            cluster = await self._session.ensure_cluster()
            reply = await self._send_request(build_lookup(Op.GET, key), cluster.locate_key(key))
            self._results[key] = decode_siblings(reply)
        except CoronetError as error:
            self._results[key] = error

    async def _send_request(self, request: Request, target: Target) -> Reply:
        operation = Operation(request, target, self._keyspace, self._options)
        return await self._session.run_operation(operation)


async def _run_concurrently(process: Callable[[T], Awaitable[None]], items: list[T]) -> None:
    remaining = iter(items)

    async def run_worker() -> None:
        for item in remaining:
            await process(item)

    await asyncio.gather(*(run_worker() for _ in items[:_MAX_CONCURRENT_REQUESTS]))
