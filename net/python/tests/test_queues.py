"""Requests that wait for a busy node, or behind others of their connection."""

import asyncio
import time

from coronet import AsyncClient, BusyError, ErrorCode, ServerError

from .fake import NodeConfig, Received, follow_script, refuse_with
from .support import WAIT_TIMEOUT, ScriptedTest


class QueueTest(ScriptedTest):
    async def test_write_behind_others_is_busy_while_the_node_replies(self) -> None:
        client = await self.connect(await self.start_node(Received.ignore, NodeConfig(in_flight=1)))
        await self.check_second_write_is_busy(client)

    async def check_second_write_is_busy(self, client: AsyncClient) -> None:
        first = asyncio.create_task(client.get("k"))
        await self.wait_for_requests(1)
        second = asyncio.create_task(client.put("k", "v", timeout=2))
        self.log[0].header.request_id += 100
        while not second.done():
            self.log[0].serve()
            await asyncio.sleep(0.005)
        error = await self.expect_error(BusyError, second)
        self.assertEqual((error.possibly_applied, len(self.log)), (False, 1))
        first.cancel()

    async def test_write_whose_reading_of_the_clock_waits_behind_others_is_busy(self) -> None:
        script = follow_script(refuse_with(ErrorCode.TOO_OLD), Received.ignore)
        client = await self.connect(await self.start_node(script, NodeConfig(in_flight=1)))
        await self.expect_error(ServerError, client.put("k", "v", max_retries=0))
        self.log.clear()
        await self.check_second_write_is_busy(client)

    async def test_wait_behind_other_requests_takes_no_time_from_an_attempt(self) -> None:
        nodes = await self.start_cluster(2, follow_script(Received.serve, Received.ignore))
        client = await self.connect(
            nodes[0], max_in_flight=1, attempt_timeout=100, request_timeout=400
        )
        await client.put("k", "v")
        writes = asyncio.gather(client.put("k", "v"), client.put("k", "v"))
        await self.wait_for_requests(2)
        await asyncio.sleep(1)
        self.log[1].serve()
        await writes
        self.assertTrue(99e6 < self.log[2].header.deadline_us < 100e6)

    async def test_reply_that_waits_for_a_blocked_event_loop_is_no_timeout(self) -> None:
        client = await self.connect(await self.start_node(Received.ignore))
        write = asyncio.create_task(client.put("k", "v", timeout=1))
        await self.wait_for_requests(1)
        self.log[0].serve()
        time.sleep(1)
        self.assertEqual((await write).hlc, 7)

    async def test_busy_is_not_retried_in_the_last_quarter_of_the_time(self) -> None:
        """With its jitter, half of the pauses would end within the last quarter."""
        node = await self.start_node(refuse_with(ErrorCode.BUSY, 1_000_000))
        client = await self.connect(node, attempt_timeout=1000)
        async with asyncio.timeout(WAIT_TIMEOUT):
            for _ in range(20):
                await self.expect_error(BusyError, client.put("k", "v", timeout=1000))

    async def test_attempt_of_a_write_grows_with_its_size_up_to_half_of_its_timeout(self) -> None:
        nodes = await self.start_cluster(2, Received.serve)
        client = await self.connect(nodes[0], attempt_timeout=100, request_timeout=1000)
        for size in (30_000, 40_000, 1_000_000, 4_000_000):
            await client.put("k", bytes(size))
        await client.put("k", bytes(4_000_000), ttl=400)
        self.assertEqual([round(it.header.deadline_us / 1e8) for it in self.log], [1, 2, 3, 5, 2])

    async def test_unresponsive_node_leaves_time_for_another_one(self) -> None:
        client = await self.connect(*await self.start_cluster(2), attempt_timeout=200)
        for timeout in (1000, 60):
            await client.put("k", "v", timeout=timeout)
        await client.put("k", "v", timeout=1000, token=None)
        self.assertEqual([round(it.header.deadline_us / 1e7) for it in self.log], [20, 3, 100])

    async def test_large_write_is_not_retried_after_busy_in_the_last_half_of_the_time(self) -> None:
        node = await self.start_node(refuse_with(ErrorCode.BUSY, 1_000_000))
        client = await self.connect(node, attempt_timeout=500)
        async with asyncio.timeout(WAIT_TIMEOUT):
            for _ in range(20):
                await self.expect_error(BusyError, client.put("k", bytes(1 << 20), timeout=1490))
