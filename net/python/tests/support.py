"""The base of tests with scripted nodes."""

import asyncio
import time
from collections.abc import Awaitable, Collection, Iterator
from itertools import count
from struct import pack
from typing import TypeVar, Unpack
from unittest import IsolatedAsyncioTestCase

from coronet import AsyncClient, ClientOptions

from .fake import PARTITIONS, FakeNode, Handler, NodeConfig, Received, prefix_length
from .wire import compute_xxh3, find_partition

E = TypeVar("E", bound=Exception)

# Generous, because the machine may run other tests.
WAIT_TIMEOUT = 90
LONG_TIMEOUTS = ClientOptions(
    request_timeout=WAIT_TIMEOUT,
    connect_timeout=WAIT_TIMEOUT,
    attempt_timeout=WAIT_TIMEOUT,
    stall_timeout=WAIT_TIMEOUT,
)


def poll_for(what: str) -> Iterator[None]:
    """Yields until the caller leaves the loop; fails after `WAIT_TIMEOUT`."""
    deadline = time.monotonic() + WAIT_TIMEOUT
    while time.monotonic() < deadline:
        yield
        time.sleep(0.01)
    raise AssertionError(f"timed out: {what}")


def find_key(partition: int) -> bytes:
    keys = (b"%d" % number for number in count())
    return next(key for key in keys if find_partition(key, PARTITIONS) == partition)


# Its replicas are the nodes 0 and 1.
KEY = find_key(0)


def announce_topology(
    nodes: list[FakeNode], epoch: int = 1, dead: Collection[int] = (), splits: int = 0
) -> None:
    """Places subpartition p on the nodes p and p + 1, modulo their number."""
    body = pack("<BBH", 2, 0, len(nodes))
    table = b"CRPT" + pack("<BBBBQH", 1, 6 + splits, 2, splits, epoch, len(nodes))
    for node in nodes:
        body += pack("<Q8x?H", node.config.id, node.config.id not in dead, 1)
        body += prefix_length(2, node.address.encode()) + prefix_length(2, b"rack")
        table += pack("<Q8xI", node.config.id, 1) + prefix_length(1, b"rack")
    for partition in range(PARTITIONS << splits):
        table += pack("<HH", partition % len(nodes), (partition + 1) % len(nodes))
    for node in nodes:
        node.config.epoch = epoch
        node.config.topology = body + prefix_length(4, table + pack("<Q", compute_xxh3(table))) + bytes(2)


class ScriptedTest(IsolatedAsyncioTestCase):
    """`log` has the requests of all nodes in order of arrival."""

    async def asyncSetUp(self) -> None:
        self.log: list[Received] = []
        # Covers assertions in handlers, and exceptions that the client's tasks lose.
        unhandled: list[object] = []
        loop = asyncio.get_running_loop()
        loop.set_debug(False)
        loop.set_exception_handler(lambda _, context: unhandled.append(context))
        self.addCleanup(self.assertEqual, unhandled, [])

    async def start_node(
        self, handle: Handler = Received.serve, config: NodeConfig | None = None
    ) -> FakeNode:
        def log_and_handle(request: Received) -> None:
            self.log.append(request)
            handle(request)

        node = FakeNode(config or NodeConfig(), log_and_handle)
        self.enterContext(node.reservation)
        await node.start()
        self.addAsyncCleanup(node.stop)
        return node

    async def start_cluster(self, size: int, handle: Handler = Received.serve) -> list[FakeNode]:
        nodes = [await self.start_node(handle, NodeConfig(id=index)) for index in range(size)]
        announce_topology(nodes)
        return nodes

    async def connect(self, *seeds: FakeNode, **options: Unpack[ClientOptions]) -> AsyncClient:
        client = AsyncClient([seed.address for seed in seeds], **(LONG_TIMEOUTS | options))
        return await self.enterAsyncContext(client)

    async def expect_error(self, expected: type[E], request: Awaitable[object]) -> E:
        with self.assertRaises(expected) as caught:
            await request
        return caught.exception

    async def wait_for_requests(self, number: int) -> None:
        async with asyncio.timeout(WAIT_TIMEOUT):
            while len(self.log) < number:
                await asyncio.sleep(0.001)

    def take_receivers(self) -> list[int]:
        receivers = [request.node for request in self.log]
        self.log.clear()
        return receivers
