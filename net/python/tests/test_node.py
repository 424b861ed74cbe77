"""The client and a standalone node: pipelining, limits, connections."""

import asyncio
from typing import Any

from coronet import (
    AsyncClient,
    ConnectError,
    InvalidSizeError,
    ProtocolError,
    RequestTimeoutError,
)

from .fake import PARTITIONS, NodeConfig, Received, encode_siblings, follow_script
from .support import LONG_TIMEOUTS, ScriptedTest, find_key
from .wire import Limits, find_partition


class PipeliningTest(ScriptedTest):
    async def test_out_of_order_replies_reach_their_requests(self) -> None:
        node = await self.start_node(Received.ignore)
        client = await self.connect(node)
        keys = [b"%d" % number for number in range(50)]
        reads = asyncio.gather(*map(client.get, keys))
        await self.wait_for_requests(50)
        for request in reversed(self.log):
            request.serve()
        self.assertEqual([response.value for response in await reads], keys)
        self.assertEqual(len(node.conns), 1)

    async def test_concurrent_requests_share_one_write(self) -> None:
        node = await self.start_node()
        client = await self.connect(node)
        before = node.conns[0].reads
        await asyncio.gather(*(client.get("k") for _ in range(200)))
        self.assertLess(node.conns[0].reads - before, 100)

    async def test_requests_in_flight_stay_within_the_grant(self) -> None:
        client = await self.connect(await self.start_node(Received.ignore, NodeConfig(in_flight=3)))
        errors = [
            await self.expect_error(RequestTimeoutError, client.put("k", "v", timeout=0.01))
            for _ in range(4)
        ]
        self.assertEqual([error.possibly_applied for error in errors], [True, True, True, False])
        read = asyncio.create_task(client.get("next"))
        await self.wait_for_requests(3)
        self.log[0].serve()
        await self.wait_for_requests(4)
        self.log[3].serve()
        self.assertEqual((await read).value, b"next")

    async def test_requests_that_wait_for_the_grant_survive_a_disconnect(self) -> None:
        client = await self.connect(
            await self.start_node(follow_script(Received.disconnect), NodeConfig(in_flight=1))
        )
        await asyncio.gather(*(client.put("k", "v") for _ in range(10)))
        self.assertEqual(sum(request.header.is_retry for request in self.log), 1)

    async def test_request_without_a_reply_fails_at_the_timeout_it_sent(self) -> None:
        node = await self.start_node(Received.ignore)
        client = await self.connect(node)
        error = await self.expect_error(RequestTimeoutError, client.get("k", timeout=0.04))
        self.assertFalse(error.possibly_applied)
        error = await self.expect_error(RequestTimeoutError, client.put("k", "v", timeout=0.04))
        self.assertTrue(error.possibly_applied)
        await self.wait_for_requests(2)
        self.assertTrue(all(1 <= request.header.deadline_us < 40_000 for request in self.log))
        self.assertEqual(len(node.conns), 1)

    async def test_reply_with_unknown_request_id_is_ignored(self) -> None:
        def reply_twice(request: Received) -> None:
            request.header.request_id += 1000
            request.reply(encode_siblings(b"not yours"))
            request.header.request_id -= 1000
            request.serve()

        client = await self.connect(await self.start_node(reply_twice))
        self.assertEqual((await client.get("k")).value, b"k")


class RequestTest(ScriptedTest):
    async def test_request_goes_to_the_core_that_owns_the_key(self) -> None:
        node = await self.start_node(config=NodeConfig(cores=4))
        client = await self.connect(node)
        await asyncio.gather(*(client.get(str(number)) for number in range(100)))
        for request in self.log:
            self.assertEqual(request.header.partition, find_partition(request.key, PARTITIONS))
            self.assertEqual(request.conn.core, request.header.partition // 16)
            self.assertEqual(request.header.epoch, 1)
        self.assertEqual(len(node.conns), 4)

    async def test_invalid_size_fails_before_sending(self) -> None:
        client = await self.connect(
            await self.start_node(config=NodeConfig(limits=Limits(16384, 65536, 8, 16)))
        )
        error = await self.expect_error(InvalidSizeError, client.put("123456789", ""))
        self.assertEqual(str(error), "key has 9 bytes, which is out of range: use 1 to 8")
        await self.expect_error(InvalidSizeError, client.get(""))
        await self.expect_error(InvalidSizeError, client.put("k", bytes(17)))
        await client.put("12345678", bytes(16))
        self.assertEqual(len(self.log), 1)

    async def test_invalid_option_fails_before_sending(self) -> None:
        client = await self.connect(await self.start_node())
        invalid: dict[str, Any] = {
            "r": 0,
            "w": "most",
            "token": b"short",
            "ttl": 0,
            "min_racks": 16,
            "max_retries": -1,
        }
        for name, value in invalid.items():
            await self.expect_error(ValueError, client.put("k", "v", **{name: value}))
        await self.expect_error(TypeError, client.multi_get("key"))
        self.assertEqual(self.log, [])

    async def test_request_options_reach_the_node(self) -> None:
        client = await self.connect(await self.start_node())
        await client.get("k", r=2, quorum_mode="strict", monotonic=True, last_write_wins=True)
        await client.put("k", "v", w="all", durability="buffered", min_racks=2, ttl=60)
        await client.delete("k", token=bytes(16), context=b"c")
        get, put, delete = (request.header for request in self.log)
        self.assertEqual((get.r, get.consistency, get.token), (2, 0x38, None))
        self.assertEqual((put.w, put.consistency), (255, 0x202))
        assert put.first_attempt_us
        self.assertEqual(put.expiry_ms, 60_000)
        self.assertEqual((delete.token, self.log[2].context), (bytes(16), b"c"))

    async def test_tokens_are_unique_within_and_across_clients(self) -> None:
        node = await self.start_node()
        for _ in range(2):
            client = await self.connect(node)
            await asyncio.gather(*(client.put("k", "v") for _ in range(50)))
        self.assertEqual(len({request.header.token for request in self.log}), 100)


class ConnectionTest(ScriptedTest):
    async def test_stalled_connection_is_replaced(self) -> None:
        node = await self.start_node(follow_script(Received.ignore))
        client = await self.connect(node, stall_timeout=0)
        await self.expect_error(RequestTimeoutError, client.get("k", timeout=0.01))
        await self.wait_for_requests(1)
        await client.get("k")
        self.assertEqual(len(node.conns), 2)

    async def test_layout_is_updated_after_a_restart_with_more_cores(self) -> None:
        node = await self.start_node(follow_script(Received.disconnect))
        client = await self.connect(node)
        node.config = NodeConfig(id=43, cores=2)
        await client.get("k")
        await client.get(find_key(63))
        self.assertEqual(self.log[-1].conn.core, 1)

    async def test_malformed_reply_closes_the_connection_and_is_retried(self) -> None:
        node = await self.start_node(
            follow_script(lambda request: request.conn.transport.write(b"\xff" * 100))
        )
        client = await self.connect(node)
        self.assertEqual((await client.get("k")).value, b"k")
        self.assertEqual(len(node.conns), 2)

    async def test_connect_to_closed_port_or_malformed_address_fails(self) -> None:
        node = await self.start_node()
        await node.stop()
        error = await self.expect_error(ConnectError, self.connect(node))
        self.assertIn(node.address, str(error))
        self.assertRaises(ValueError, AsyncClient, "a:b")

    async def test_first_requests_share_a_failure_to_connect_and_later_ones_try_again(self) -> None:
        node = await self.start_node()
        node.greet = follow_script(Received.disconnect, node.greet)
        client = AsyncClient(node.address, **LONG_TIMEOUTS)
        self.addAsyncCleanup(client.close)
        await asyncio.gather(*(self.expect_error(ConnectError, client.get("k")) for _ in range(5)))
        await client.get("k")
        self.assertEqual([client.counters()[name] for name in ("requests", "failures")], [6, 5])

    async def test_port_of_another_protocol_is_recognized(self) -> None:
        node = await self.start_node()
        node.greet = lambda request: request.conn.transport.write(b"HTTP/1.1 400 Bad Request\r\n")
        error = await self.expect_error(ProtocolError, self.connect(node))
        self.assertIn("HTTP", str(error))
