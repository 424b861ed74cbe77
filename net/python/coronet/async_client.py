"""The client for asyncio."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping
from copy import copy
from datetime import timedelta
from random import randrange
from time import monotonic
from typing import Self, Unpack

from ._core import replies, requests
from ._core.address import parse_addresses
from ._core.call import Operation
from ._core.frame import Op, Reply, Request
from ._core.requests import Keyspace, KeyspaceAction
from ._core.routing import Target
from ._core.settings import ClientSettings, RequestSettings, convert_durations, parse_options
from ._core.update import Merge, Update
from ._io.multi_get import MultiGet
from ._io.session import Session
from .errors import ConditionFailedError, CoronetError, ProtocolError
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


class AsyncClient:
    """A client of a cluster or a standalone node, for all tasks of one event loop.

    `addresses` are `host` or `host:port`, in a list or separated by commas. Keys and values of type
    `str` are encoded as UTF-8. A write whose task is canceled may still be applied.
    """

    def __init__(
        self, addresses: str | Iterable[str] = "127.0.0.1", **options: Unpack[ClientOptions]
    ) -> None:
        settings = ClientSettings(**convert_durations(options))
        self._session = Session(parse_addresses(addresses), settings)
        self._keyspace = Keyspace("default")

    async def __aenter__(self) -> Self:
        await self.connect()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def connect(self) -> None:
        """Connects through the first address that responds. Otherwise the first request does."""
        await self._session.ensure_cluster()

    async def close(self) -> None:
        """Closes the connections, for all keyspaces. Running requests fail."""
        await self._session.close()

    def keyspace(self, name: str) -> Self:
        """Returns a client for another keyspace that shares this client's connections."""
        client = copy(self)
        client._keyspace = Keyspace(name)
        return client

    async def get(self, key: bytes | str, **options: Unpack[RequestOptions]) -> GetResponse:
        """Reads a key. A key without a value is not an error: `value` is `None`."""
        return replies.decode_siblings(await self._look_up_key(Op.GET, key, parse_options(options)))

    async def put(
        self, key: bytes | str, value: bytes | str, **options: Unpack[WriteOptions]
    ) -> PutResponse:
        """Stores a value. Without a `context` it is blind, and by default replaces all siblings."""
        return await self._write_key(Op.PUT, key, value, parse_options(options))

    async def delete(self, key: bytes | str, **options: Unpack[WriteOptions]) -> PutResponse:
        """Deletes a key. With a `context`, a concurrent write survives."""
        return await self._write_key(Op.DELETE, key, b"", parse_options(options))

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
        return await self._write_if(Op.PUT, key, value, condition, parse_options(options))

    async def delete_if(
        self, key: bytes | str, condition: Condition, **options: Unpack[WriteOptions]
    ) -> PutResponse:
        """Deletes a key if the condition holds; otherwise raises `ConditionFailedError`."""
        return await self._write_if(Op.DELETE, key, b"", condition, parse_options(options))

    async def get_linearizable(
        self, key: bytes | str, **options: Unpack[RequestOptions]
    ) -> GetResponse:
        """Reads a key in one order with its conditional writes, from a majority of its replicas."""
        cluster = await self._session.ensure_cluster()
        key = cluster.layout.limits.encode_key(key)
        request = requests.build_linearizable_get(key)
        reply = await self._send_request(request, cluster.locate_key(key), parse_options(options))
        return replies.decode_siblings(reply)

    async def mutate(
        self, key: bytes | str, mutation: Mutation, **options: Unpack[WriteOptions]
    ) -> MutateResponse:
        """Changes a counter, set, register or map. A removal should pass a read's `context`."""
        reply = await self._write_key(Op.MUTATE, key, mutation.encode(), parse_options(options))
        return replies.decode_mutated(reply)

    async def update(
        self, key: bytes | str, merge: Merge, **options: Unpack[RequestOptions]
    ) -> GetResponse:
        """Replaces the siblings of a key by `merge(siblings)`, and returns its final state.

        `merge` returns `None` to leave the key unchanged. After a concurrent write it is called
        again, up to 8 times, and may receive its own result. So it must be idempotent: adding to a
        set qualifies, incrementing a counter does not.
        """
        update = Update(merge, options, self._fetch_default_w)
        while True:
            current = await update.read_key(self.get, key)
            value = update.merge_siblings(current)
            if value is None:
                return current
            with update.track_write():
                await self.put(key, value, context=current.context, **options)
            await asyncio.sleep(update.choose_backoff())

    async def multi_get(
        self, keys: Iterable[bytes | str], **options: Unpack[RequestOptions]
    ) -> list[GetResponse | CoronetError]:
        """Reads keys in parallel. Returns a response or an error for each, in their order."""
        reader = MultiGet(self._session, self._keyspace, parse_options(options))
        return await reader.read_keys(requests.collect_keys(keys))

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
        cluster = await self._session.ensure_cluster()
        prefix = requests.encode_field("prefix", prefix, 0, cluster.layout.limits.max_key)
        partition, cursor = requests.split_position(position)
        request = requests.build_list(prefix, cursor, page_size)
        reply = await self._send_request(request, Target(partition), parse_options(options))
        page = replies.decode_page(reply)
        if page.next_position == position:
            raise ProtocolError("LIST cursor does not advance")
        return page

    async def read_changes(
        self, prefix: bytes | str = b"", position: FeedStart = "now"
    ) -> ChangeBatch:
        """Returns the changes after the `position` of an earlier batch; waits up to 1 s for one.

        With `"now"` or `"oldest"` it returns only a first position. The keyspace needs the setting
        `feed`. A change may arrive more than once.
        """
        cluster = await self._session.ensure_cluster()
        prefix = requests.encode_field("prefix", prefix, 0, cluster.layout.limits.max_key)
        # A fixed coordinator might be cut off from the other nodes.
        target = Target(randrange(cluster.layout.partitions))
        request = requests.build_watch(prefix, position)
        return replies.decode_changes(await self._send_request(request, target, RequestSettings()))

    async def create_keyspace(self, name: str, **settings: str | int | timedelta) -> KeyspaceInfo:
        """Takes settings such as `conflicts="lww"`. Succeeds if an equal keyspace exists."""
        return (await self._request_keyspaces(KeyspaceAction.CREATE, name, settings))[0]

    async def alter_keyspace(self, name: str, **settings: str | int | timedelta) -> KeyspaceInfo:
        """Changes the named settings; an empty string restores the default."""
        return (await self._request_keyspaces(KeyspaceAction.ALTER, name, settings))[0]

    async def drop_keyspace(self, name: str) -> None:
        """Deletes the keyspace and its data on all nodes. To reuse it, set `reuse_name`."""
        await self._request_keyspaces(KeyspaceAction.DROP, name, {})

    async def list_keyspaces(self) -> list[KeyspaceInfo]:
        """Includes `default`."""
        return await self._request_keyspaces(KeyspaceAction.LIST, "", {})

    async def topology(self) -> Topology | None:
        """Fetches the topology of the cluster; `None` for a standalone node."""
        cluster = await self._session.ensure_cluster()
        return await cluster.fetch_topology()

    async def route(self, key: bytes | str) -> Route:
        """Asks a replica where it serves a key. For diagnosis: requests are routed without it."""
        return replies.decode_route(await self._look_up_key(Op.ROUTE, key, RequestSettings()))

    async def stats(self) -> dict[str, int]:
        """Reads the counters of the node through which the client found the cluster."""
        reply = await self._send_request(Request(Op.STATS), Target(core=0), RequestSettings())
        return replies.decode_stats(reply)

    async def ping(self) -> float:
        """Returns the seconds until any node has responded."""
        started_at = monotonic()
        await self._send_request(Request(Op.PING), Target(), RequestSettings())
        return monotonic() - started_at

    async def _look_up_key(self, op: Op, key: bytes | str, options: RequestSettings) -> Reply:
        cluster = await self._session.ensure_cluster()
        key = cluster.layout.limits.encode_key(key)
        request = requests.build_lookup(op, key)
        return await self._send_request(request, cluster.locate_key(key), options)

    async def _write_key(
        self, op: Op, key: bytes | str, value: bytes | str, options: RequestSettings
    ) -> PutResponse:
        cluster = await self._session.ensure_cluster()
        limits = cluster.layout.limits
        key = limits.encode_key(key)
        request = requests.build_write(op, key, options.context, limits.encode_value(value))
        reply = await self._send_request(request, cluster.locate_key(key), options)
        return replies.decode_written(reply)

    async def _write_if(
        self,
        op: Op,
        key: bytes | str,
        value: bytes | str,
        condition: Condition,
        options: RequestSettings,
    ) -> PutResponse:
        if options.context:
            raise TypeError(
                "a conditional write replaces all values: pass the context as condition"
            )
        cluster = await self._session.ensure_cluster()
        limits = cluster.layout.limits
        key = limits.encode_key(key)
        request = requests.build_conditional(op, key, condition, limits.encode_value(value))
        reply = await self._send_request(request, cluster.locate_key(key), options)
        outcome = replies.decode_conditional(reply)
        if isinstance(outcome, PutResponse):
            return outcome
        error = ConditionFailedError("the condition is false, nothing was written: see `current`")
        error.current = outcome
        raise error

    async def _fetch_default_w(self) -> str | None:
        own = (known for known in await self.list_keyspaces() if known.id == self._keyspace.id)
        return next((known.settings.get("w") for known in own), None)

    async def _request_keyspaces(
        self, action: KeyspaceAction, name: str, settings: Mapping[str, object]
    ) -> list[KeyspaceInfo]:
        request = requests.build_keyspace(action, name, settings)
        # Nodes ignore the keyspace in the header here; it supplies the name for errors.
        operation = Operation(request, Target(), Keyspace(name or "default"), RequestSettings())
        return replies.decode_keyspaces(await self._session.run_operation(operation))

    async def _send_request(
        self, request: Request, target: Target, options: RequestSettings
    ) -> Reply:
        return await self._session.run_operation(
            Operation(request, target, self._keyspace, options)
        )
