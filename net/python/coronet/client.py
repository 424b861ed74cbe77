"""The blocking client."""

import time
from collections.abc import Iterable, Iterator
from copy import copy
from datetime import timedelta
from typing import Self, Unpack

from ._core.requests import collect_keys
from ._core.update import Merge, Update
from ._io.loop_thread import LoopThread
from .async_client import AsyncClient
from .errors import CoronetError
from .mutation import Mutation
from .options import ClientOptions, Condition, FeedStart, RequestOptions, WriteOptions
from .responses import (
    ChangeBatch,
    GetResponse,
    KeyspaceInfo,
    ListedKey,
    MutateResponse,
    Page,
    PutResponse,
    Route,
    Topology,
)


class Client:
    """`AsyncClient` with methods that block, for all threads of one process.

    One background thread serves the connections. Code of the application, such as a merge function,
    runs in the calling thread. A write that `KeyboardInterrupt` ends may still be applied.
    """

    def __init__(
        self, addresses: str | Iterable[str] = "127.0.0.1", **options: Unpack[ClientOptions]
    ) -> None:
        self._client = AsyncClient(addresses, **options)
        self._thread = LoopThread(self._client.close)

    def __enter__(self) -> Self:
        try:
            self.connect()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def connect(self) -> None:
        """Connects through the first address that responds. Otherwise the first request does."""
        self._thread.run_coroutine(self._client.connect())

    def close(self) -> None:
        """Closes the connections, for all keyspaces. Running requests fail."""
        self._thread.close()

    def keyspace(self, name: str) -> Self:
        """Returns a client for another keyspace that shares this client's connections."""
        client = copy(self)
        client._client = self._client.keyspace(name)
        return client

    def get(self, key: bytes | str, **options: Unpack[RequestOptions]) -> GetResponse:
        """Reads a key. A key without a value is not an error: `value` is `None`."""
        return self._thread.run_coroutine(self._client.get(key, **options))

    def put(
        self, key: bytes | str, value: bytes | str, **options: Unpack[WriteOptions]
    ) -> PutResponse:
        """Stores a value. Without a `context` it is blind, and by default replaces all siblings."""
        return self._thread.run_coroutine(self._client.put(key, value, **options))

    def delete(self, key: bytes | str, **options: Unpack[WriteOptions]) -> PutResponse:
        """Deletes a key. With a `context`, a concurrent write survives."""
        return self._thread.run_coroutine(self._client.delete(key, **options))

    def put_if(
        self,
        key: bytes | str,
        value: bytes | str,
        condition: Condition,
        **options: Unpack[WriteOptions],
    ) -> PutResponse:
        """Replaces all values if the condition holds; otherwise raises `ConditionFailedError`.

        Needs a majority of the key's replicas; quorums and durability do not apply.
        """
        return self._thread.run_coroutine(self._client.put_if(key, value, condition, **options))

    def delete_if(
        self, key: bytes | str, condition: Condition, **options: Unpack[WriteOptions]
    ) -> PutResponse:
        """Deletes a key if the condition holds; otherwise raises `ConditionFailedError`."""
        return self._thread.run_coroutine(self._client.delete_if(key, condition, **options))

    def get_linearizable(self, key: bytes | str, **options: Unpack[RequestOptions]) -> GetResponse:
        """Reads a key in one order with its conditional writes, from a majority of its replicas."""
        return self._thread.run_coroutine(self._client.get_linearizable(key, **options))

    def mutate(
        self, key: bytes | str, mutation: Mutation, **options: Unpack[WriteOptions]
    ) -> MutateResponse:
        """Changes a counter, set, register or map. A removal should pass a read's `context`."""
        return self._thread.run_coroutine(self._client.mutate(key, mutation, **options))

    def update(
        self, key: bytes | str, merge: Merge, **options: Unpack[RequestOptions]
    ) -> GetResponse:
        """Replaces the siblings of a key by `merge(siblings)`, and returns its final state.

        `merge` returns `None` to leave the key unchanged. After a concurrent write it is called
        again, up to 8 times, and may receive its own result. So it must be idempotent: adding to a
        set qualifies, incrementing a counter does not.
        """
        update = Update(merge, options, self._client._fetch_default_w)
        while True:
            current = self._thread.run_coroutine(update.read_key(self._client.get, key))
            value = update.merge_siblings(current)
            if value is None:
                return current
            with update.track_write():
                self.put(key, value, context=current.context, **options)
            time.sleep(update.choose_backoff())

    def multi_get(
        self, keys: Iterable[bytes | str], **options: Unpack[RequestOptions]
    ) -> list[GetResponse | CoronetError]:
        """Reads keys in parallel. Returns a response or an error for each, in their order."""
        return self._thread.run_coroutine(self._client.multi_get(collect_keys(keys), **options))

    def list_keys(
        self, prefix: bytes | str = b"", *, page_size: int = 1000, **options: Unpack[RequestOptions]
    ) -> Iterator[ListedKey]:
        """Yields once each key that exists throughout the listing; sorted only per partition."""
        position: bytes | None = b""
        while position is not None:
            page = self.list_page(prefix, position, page_size=page_size, **options)
            yield from page.keys
            position = page.next_position

    def list_page(
        self,
        prefix: bytes | str = b"",
        position: bytes = b"",
        *,
        page_size: int = 1000,
        **options: Unpack[RequestOptions],
    ) -> Page:
        """Returns the first page, or the one at the `next_position` of an earlier page."""
        return self._thread.run_coroutine(
            self._client.list_page(prefix, position, page_size=page_size, **options)
        )

    def read_changes(self, prefix: bytes | str = b"", position: FeedStart = "now") -> ChangeBatch:
        """Returns the changes after the `position` of an earlier batch; waits up to 1 s for one.

        With `"now"` or `"oldest"` it returns only a first position. The keyspace needs the setting
        `feed`. A change may arrive more than once.
        """
        return self._thread.run_coroutine(self._client.read_changes(prefix, position))

    def create_keyspace(self, name: str, **settings: str | int | timedelta) -> KeyspaceInfo:
        """Takes settings such as `conflicts="lww"`. Succeeds if an equal keyspace exists."""
        return self._thread.run_coroutine(self._client.create_keyspace(name, **settings))

    def alter_keyspace(self, name: str, **settings: str | int | timedelta) -> KeyspaceInfo:
        """Changes the named settings; an empty string restores the default."""
        return self._thread.run_coroutine(self._client.alter_keyspace(name, **settings))

    def drop_keyspace(self, name: str) -> None:
        """Deletes the keyspace and its data on all nodes. To reuse it, set `reuse_name`."""
        self._thread.run_coroutine(self._client.drop_keyspace(name))

    def list_keyspaces(self) -> list[KeyspaceInfo]:
        """Includes `default`."""
        return self._thread.run_coroutine(self._client.list_keyspaces())

    def topology(self) -> Topology | None:
        """Fetches the topology of the cluster; `None` for a standalone node."""
        return self._thread.run_coroutine(self._client.topology())

    def route(self, key: bytes | str) -> Route:
        """Asks a replica where it serves a key. For diagnosis: requests are routed without it."""
        return self._thread.run_coroutine(self._client.route(key))

    def stats(self) -> dict[str, int]:
        """Reads the counters of the node through which the client found the cluster."""
        return self._thread.run_coroutine(self._client.stats())

    def ping(self) -> float:
        """Returns the seconds until any node has responded."""
        return self._thread.run_coroutine(self._client.ping())
