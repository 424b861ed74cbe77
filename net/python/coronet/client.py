"""The blocking client."""

from collections.abc import Iterable, Iterator
from copy import copy
from datetime import timedelta
from typing import Any, Self, Unpack

from ._native import Blocking, Mutation, Requests
from ._runners import run_update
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
from .salted import SaltedKey


class Client:
    """`AsyncClient` with methods that block, for all threads of one process.

    A call runs on the calling thread, and lets other threads run while it waits. A write that
    `KeyboardInterrupt` ends may still be applied.
    """

    def __init__(
        self, addresses: str | Iterable[str] = "127.0.0.1", **options: Unpack[ClientOptions]
    ) -> None:
        listed = addresses if isinstance(addresses, str) else ",".join(addresses)
        self._requests = Requests(listed, options)
        self._runner = Blocking()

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
        self._runner.run(self._requests.connect())

    def close(self) -> None:
        """Closes the connections, for all keyspaces. Running requests fail."""
        self._runner.close()

    def keyspace(self, name: str) -> Self:
        """Returns a client for another keyspace that shares this client's connections."""
        client = copy(self)
        client._requests = self._requests.keyspace(name)
        return client

    def salted(self, key: bytes | str, salts: int, **options: Unpack[RequestOptions]) -> SaltedKey:
        """Spreads the writes of a hot key over 1 to 255 keys. Sends no request."""
        return SaltedKey(self._runner, self._requests.salted(key, salts, options))

    def counters(self) -> dict[str, int]:
        """Returns what this client has done, such as `requests` and `retries`. Sends no request."""
        return self._requests.counters()

    def get(self, key: bytes | str, **options: Unpack[RequestOptions]) -> GetResponse:
        """Reads a key. A key without a value is not an error: `value` is `None`."""
        return self._runner.run(self._requests.get(key, options))

    def put(
        self, key: bytes | str, value: bytes | str, **options: Unpack[WriteOptions]
    ) -> PutResponse:
        """Stores a value. Without a `context` it is blind, and by default replaces all siblings."""
        return self._runner.run(self._requests.put(key, value, options))

    def delete(self, key: bytes | str, **options: Unpack[WriteOptions]) -> PutResponse:
        """Deletes a key. With a `context`, a concurrent write survives."""
        return self._runner.run(self._requests.delete(key, options))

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
        return self._runner.run(self._requests.write_if(key, value, condition, options))

    def delete_if(
        self, key: bytes | str, condition: Condition, **options: Unpack[WriteOptions]
    ) -> PutResponse:
        """Deletes a key if the condition holds; otherwise raises `ConditionFailedError`."""
        return self._runner.run(self._requests.write_if(key, None, condition, options))

    def get_linearizable(self, key: bytes | str, **options: Unpack[RequestOptions]) -> GetResponse:
        """Reads a key in one order with its conditional writes, from a majority of its replicas."""
        return self._runner.run(self._requests.get_linearizable(key, options))

    def mutate(
        self, key: bytes | str, mutation: Mutation, **options: Unpack[WriteOptions]
    ) -> MutateResponse:
        """Changes a counter, set, register or map, or an expiry. A removal takes a `context`."""
        return self._runner.run(self._requests.mutate(key, mutation, options))

    def update(
        self, key: bytes | str, merge: Merge, **options: Unpack[RequestOptions]
    ) -> GetResponse:
        """Replaces the siblings of a key by `merge(siblings)`, and returns its final state.

        `merge` returns `None` to leave the key unchanged. After a concurrent write it is called
        again, up to 8 times, and may receive its own result. So it must be idempotent: adding to a
        set qualifies, incrementing a counter does not.
        """
        return run_update(self._runner, self._requests.start_update(key, options), merge)

    def multi_get(
        self, keys: Iterable[bytes | str], **options: Unpack[RequestOptions]
    ) -> list[GetResponse | CoronetError]:
        """Reads keys in parallel. Returns a response or an error for each, in their order."""
        return self._runner.run(self._requests.multi_get(keys, options))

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
        return self._runner.run(self._requests.list_page(prefix, position, page_size, options))

    def read_changes(self, prefix: bytes | str = b"", position: FeedStart = "now") -> ChangeBatch:
        """Returns the changes after the `position` of an earlier batch; waits up to 1 s for one.

        With `"now"` or `"oldest"` it returns only a first position. The keyspace needs the setting
        `feed`. A change may arrive more than once.
        """
        return self._runner.run(self._requests.read_changes(prefix, position))

    def create_keyspace(self, name: str, **settings: str | int | timedelta) -> KeyspaceInfo:
        """Takes settings such as `conflicts="lww"`. Succeeds if an equal keyspace exists."""
        return self._runner.run(self._requests.define_keyspace(name, True, settings))

    def alter_keyspace(self, name: str, **settings: str | int | timedelta) -> KeyspaceInfo:
        """Changes the named settings; an empty string restores the default."""
        return self._runner.run(self._requests.define_keyspace(name, False, settings))

    def drop_keyspace(self, name: str) -> None:
        """Deletes the keyspace and its data on all nodes. To reuse it, set `reuse_name`."""
        self._runner.run(self._requests.drop_keyspace(name))

    def list_keyspaces(self) -> list[KeyspaceInfo]:
        """Includes `default`."""
        return self._runner.run(self._requests.list_keyspaces())

    def topology(self) -> Topology | None:
        """Fetches the topology of the cluster; `None` for a standalone node."""
        return self._runner.run(self._requests.topology())

    def route(self, key: bytes | str) -> Route:
        """Asks a replica where it serves a key. For diagnosis: requests are routed without it."""
        return self._runner.run(self._requests.route(key))

    def stats(self) -> dict[str, int]:
        """Reads the counters of the node through which the client found the cluster."""
        return self._runner.run(self._requests.stats())

    def node_status(self) -> dict[str, Any]:
        """Reads load, latency, hot keys and the view of the cluster of that node."""
        return self._runner.run(self._requests.node_status())

    def admin(self, *command: str, **options: Unpack[RequestOptions]) -> dict[str, int]:
        """Gives that node a command, as in `admin("repair", "carts")`, and returns its counters.

        The commands are `set NAME VALUE`, `repair KEYSPACE`, `compact KEYSPACE`, `scrub`,
        `create-checkpoint NAME`, `list-checkpoints` and `remove-checkpoint NAME`. A repair,
        compaction or scrub goes on after the reply.
        """
        return self._runner.run(self._requests.admin(command, options))

    def ping(self) -> float:
        """Returns the seconds until any node has responded."""
        return self._runner.run(self._requests.ping())
