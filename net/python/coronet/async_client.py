"""The client for asyncio."""

from collections.abc import AsyncIterator, Iterable
from copy import copy
from datetime import timedelta
from typing import Any, Self, Unpack

from ._native import Mutation, Requests
from ._runners import LoopRunner
from .errors import CoronetError
from .options import ClientOptions, Condition, FeedStart, RequestOptions, WriteOptions
from .responses import (
    ChangeBatch,
    GetResponse,
    KeyspaceInfo,
    ListedKey,
    Merge,
    MutateResponse,
    Page,
    PutResponse,
    Route,
    Topology,
)
from .salted import AsyncSaltedKey


class AsyncClient:
    """A client of a cluster or a standalone node, for all tasks of one event loop.

    `addresses` are `host` or `host:port`, in a list or separated by commas. Keys and values of type
    `str` are encoded as UTF-8. A thread serves the connections. Canceling a task ends the retries
    of its request, but a write may still be applied.
    """

    def __init__(
        self, addresses: str | Iterable[str] = "127.0.0.1", **options: Unpack[ClientOptions]
    ) -> None:
        listed = addresses if isinstance(addresses, str) else ",".join(addresses)
        self._requests = Requests(listed, options)
        self._runner = LoopRunner()

    async def __aenter__(self) -> Self:
        try:
            await self.connect()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def connect(self) -> None:
        """Connects through the first address that responds. Otherwise the first request does."""
        await self._runner.run(self._requests.connect())

    async def close(self) -> None:
        """Closes the connections, for all keyspaces. Running requests fail."""
        self._runner.close()

    def keyspace(self, name: str) -> Self:
        """Returns a client for another keyspace that shares this client's connections."""
        client = copy(self)
        client._requests = self._requests.keyspace(name)
        return client

    def salted(
        self, key: bytes | str, salts: int, **options: Unpack[RequestOptions]
    ) -> AsyncSaltedKey:
        """Spreads the writes of a hot key over 1 to 255 keys. Sends no request."""
        return AsyncSaltedKey(self._runner, self._requests.salted(key, salts, options))

    def counters(self) -> dict[str, int]:
        """Returns what this client has done, such as `requests` and `retries`. Sends no request."""
        return self._requests.counters()

    async def get(self, key: bytes | str, **options: Unpack[RequestOptions]) -> GetResponse:
        """Reads a key. A key without a value is not an error: `value` is `None`."""
        return await self._runner.run(self._requests.get(key, options))

    async def put(
        self, key: bytes | str, value: bytes | str, **options: Unpack[WriteOptions]
    ) -> PutResponse:
        """Stores a value. Without a `context` it is blind, and by default replaces all siblings."""
        return await self._runner.run(self._requests.put(key, value, options))

    async def delete(self, key: bytes | str, **options: Unpack[WriteOptions]) -> PutResponse:
        """Deletes a key. With a `context`, a concurrent write survives."""
        return await self._runner.run(self._requests.delete(key, options))

    async def put_if(
        self,
        key: bytes | str,
        value: bytes | str,
        condition: Condition,
        **options: Unpack[WriteOptions],
    ) -> PutResponse:
        """Replaces all values if the condition holds; otherwise raises `ConditionFailedError`.

        Needs a majority of the key's replicas; quorums and durability do not apply.
        """
        return await self._runner.run(self._requests.write_if(key, value, condition, options))

    async def delete_if(
        self, key: bytes | str, condition: Condition, **options: Unpack[WriteOptions]
    ) -> PutResponse:
        """Deletes a key if the condition holds; otherwise raises `ConditionFailedError`."""
        return await self._runner.run(self._requests.write_if(key, None, condition, options))

    async def get_linearizable(
        self, key: bytes | str, **options: Unpack[RequestOptions]
    ) -> GetResponse:
        """Reads a key in one order with its conditional writes, from a majority of its replicas."""
        return await self._runner.run(self._requests.get_linearizable(key, options))

    async def mutate(
        self, key: bytes | str, mutation: Mutation, **options: Unpack[WriteOptions]
    ) -> MutateResponse:
        """Changes a counter, set, register or map, or an expiry. A removal takes a `context`."""
        return await self._runner.run(self._requests.mutate(key, mutation, options))

    async def update(
        self, key: bytes | str, merge: Merge, **options: Unpack[RequestOptions]
    ) -> GetResponse:
        """Replaces the siblings of a key by `merge(siblings)`, and returns its final state.

        `merge` returns `None` to leave the key unchanged. After a concurrent write it is called
        again, up to 8 times, and may receive its own result. So it must be idempotent: adding to a
        set qualifies, incrementing a counter does not.
        """
        return await self._runner.run_update(self._requests.start_update(key, options), merge)

    async def multi_get(
        self, keys: Iterable[bytes | str], **options: Unpack[RequestOptions]
    ) -> list[GetResponse | CoronetError]:
        """Reads keys in parallel. Returns a response or an error for each, in their order."""
        return await self._runner.run(self._requests.multi_get(keys, options))

    async def list_keys(
        self, prefix: bytes | str = b"", *, page_size: int = 1000, **options: Unpack[RequestOptions]
    ) -> AsyncIterator[ListedKey]:
        """Yields once each key that exists throughout the listing; sorted only per partition."""
        position: bytes | None = b""
        while position is not None:
            page = await self.list_page(prefix, position, page_size=page_size, **options)
            for key in page.keys:
                yield key
            position = page.next_position

    async def list_page(
        self,
        prefix: bytes | str = b"",
        position: bytes = b"",
        *,
        page_size: int = 1000,
        **options: Unpack[RequestOptions],
    ) -> Page:
        """Returns the first page, or the one at the `next_position` of an earlier page."""
        return await self._runner.run(
            self._requests.list_page(prefix, position, page_size, options)
        )

    async def read_changes(
        self, prefix: bytes | str = b"", position: FeedStart = "now"
    ) -> ChangeBatch:
        """Returns the changes after the `position` of an earlier batch; waits up to 1 s for one.

        With `"now"` or `"oldest"` it returns only a first position. The keyspace needs the setting
        `feed`. A change may arrive more than once.
        """
        return await self._runner.run(self._requests.read_changes(prefix, position))

    async def create_keyspace(self, name: str, **settings: str | int | timedelta) -> KeyspaceInfo:
        """Takes settings such as `conflicts="lww"`. Succeeds if an equal keyspace exists."""
        return await self._runner.run(self._requests.define_keyspace(name, True, settings))

    async def alter_keyspace(self, name: str, **settings: str | int | timedelta) -> KeyspaceInfo:
        """Changes the named settings; an empty string restores the default."""
        return await self._runner.run(self._requests.define_keyspace(name, False, settings))

    async def drop_keyspace(self, name: str) -> None:
        """Deletes the keyspace and its data on all nodes. To reuse it, set `reuse_name`."""
        await self._runner.run(self._requests.drop_keyspace(name))

    async def list_keyspaces(self) -> list[KeyspaceInfo]:
        """Includes `default`."""
        return await self._runner.run(self._requests.list_keyspaces())

    async def topology(self) -> Topology | None:
        """Fetches the topology of the cluster; `None` for a standalone node."""
        return await self._runner.run(self._requests.topology())

    async def route(self, key: bytes | str) -> Route:
        """Asks a replica where it serves a key. For diagnosis: requests are routed without it."""
        return await self._runner.run(self._requests.route(key))

    async def stats(self) -> dict[str, int]:
        """Reads the counters of the node through which the client found the cluster."""
        return await self._runner.run(self._requests.stats())

    async def node_status(self) -> dict[str, Any]:
        """Reads load, latency, hot keys and the view of the cluster of that node."""
        return await self._runner.run(self._requests.node_status())

    async def admin(self, *command: str, **options: Unpack[RequestOptions]) -> dict[str, int]:
        """Gives that node a command, as in `admin("repair", "carts")`, and returns its counters.

        The commands are `set NAME VALUE`, `repair KEYSPACE`, `compact KEYSPACE`, `scrub`,
        `create-checkpoint NAME`, `list-checkpoints` and `remove-checkpoint NAME`. A repair,
        compaction or scrub goes on after the reply.
        """
        return await self._runner.run(self._requests.admin(command, options))

    async def ping(self) -> float:
        """Returns the seconds until any node has responded."""
        return await self._runner.run(self._requests.ping())
