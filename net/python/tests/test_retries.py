"""Which requests are repeated on one node, and when."""

import asyncio
import pickle
import socket
from struct import pack

from coronet import BusyError, ConnectionLostError, ErrorCode, Mutation, ProtocolError, ServerError

from .fake import Received, follow_script, refuse_with
from .support import ScriptedTest


class RetryTest(ScriptedTest):
    async def test_busy_is_retried_after_the_requested_delay_without_using_up_retries(self) -> None:
        client = await self.connect(
            await self.start_node(follow_script(*[refuse_with(ErrorCode.BUSY, 1)] * 6)),
            max_retries=1,
        )
        await self.expect_error(BusyError, client.put("k", "v", max_retries=1))
        self.assertEqual(len(self.log), 2, "a limit for this request holds")
        self.assertEqual((await client.put("k", "v")).hlc, 7)
        self.assertEqual([request.header.is_retry for request in self.log], [False] * 7)

    async def test_busy_beyond_the_deadline_fails_immediately(self) -> None:
        client = await self.connect(await self.start_node(refuse_with(ErrorCode.BUSY, 600_000)))
        error = await self.expect_error(BusyError, client.put("k", "v"))
        self.assertEqual((error.is_retryable, error.possibly_applied), (True, False))
        self.assertEqual(str(error), "busy, not applied: as scripted")
        self.assertEqual(len(self.log), 1)

    async def test_permanent_error_is_not_retried(self) -> None:
        client = await self.connect(await self.start_node(refuse_with(ErrorCode.BAD_CONTEXT)))
        error = await self.expect_error(ServerError, client.put("k", "v"))
        self.assertIs(error.code, ErrorCode.BAD_CONTEXT)
        self.assertEqual(len(self.log), 1)

    async def test_errors_of_later_versions_follow_their_bits(self) -> None:
        client = await self.connect(
            await self.start_node(follow_script(refuse_with(0x6FFF), refuse_with(0xAFFF)))
        )
        error = await self.expect_error(ServerError, client.put("k", "v"))
        self.assertEqual((error.code, error.possibly_applied), (0xAFFF, True))

    async def test_lost_write_is_retried_with_its_token(self) -> None:
        client = await self.connect(await self.start_node(follow_script(Received.disconnect)))
        await client.put("k", "v")
        first, second = (request.header for request in self.log)
        self.assertIsNotNone(first.token)
        self.assertEqual(first.token, second.token)
        self.assertEqual((first.is_retry, second.is_retry), (False, True))

    async def test_lost_write_without_token_is_not_retried(self) -> None:
        client = await self.connect(await self.start_node(follow_script(Received.disconnect)))
        error = await self.expect_error(ConnectionLostError, client.put("k", "v", token=None))
        self.assertTrue(error.possibly_applied and error.is_retryable)
        self.assertEqual(len(self.log), 1)
        await client.put("k", "v")

    async def test_lost_mutation_is_retried_with_its_token(self) -> None:
        body = pack("<QHq", 7, 8, -2)
        script = follow_script(Received.disconnect, lambda request: request.reply(body))
        client = await self.connect(await self.start_node(script))
        self.assertEqual((await client.mutate("k", Mutation.increment(-2))).result, -2)
        first, second = (request.header for request in self.log)
        self.assertIsNotNone(first.token)
        self.assertEqual(first.token, second.token)
        self.assertEqual((first.is_retry, second.is_retry), (False, True))

    async def test_write_that_a_stopping_node_dismisses_is_not_in_doubt(self) -> None:
        def dismiss(request: Received) -> None:
            request.header.request_id = 0
            refuse_with(ErrorCode.SHUTTING_DOWN)(request)
            request.conn.transport.close()

        client = await self.connect(await self.start_node(follow_script(dismiss)))
        await client.put("k", "v", token=None)
        self.assertEqual([request.header.is_retry for request in self.log], [False, False])

    async def test_dismissal_is_read_before_a_send_can_fail(self) -> None:
        client = await self.connect(await self.start_node())
        await client.put("k", "v")
        earlier = self.log.pop()

        async def stop_unnoticed() -> None:
            earlier.header.request_id = 0
            refuse_with(ErrorCode.SHUTTING_DOWN)(earlier)
            earlier.conn.transport.get_extra_info("socket").shutdown(socket.SHUT_RDWR)

        await asyncio.gather(stop_unnoticed(), *(client.put("k", "v") for _ in range(3)))
        self.assertEqual([request.header.is_retry for request in self.log], [False] * 3)

    async def test_mutation_without_a_result_fails_in_doubt(self) -> None:
        client = await self.connect(await self.start_node())
        error = await self.expect_error(ProtocolError, client.mutate("k", Mutation.increment()))
        self.assertTrue(error.possibly_applied)

    async def test_read_that_lost_a_replica_is_retried_if_it_sets_max_retries(self) -> None:
        node = await self.start_node(follow_script(refuse_with(ErrorCode.DEADLINE_EXCEEDED)))
        client = await self.connect(node)
        await client.get("k", max_retries=1)

    async def test_lost_read_is_retried(self) -> None:
        client = await self.connect(await self.start_node(follow_script(Received.disconnect)))
        self.assertEqual((await client.get("k")).value, b"k")

    async def test_write_in_doubt_is_retried_only_with_a_token(self) -> None:
        client = await self.connect(
            await self.start_node(follow_script(*[refuse_with(ErrorCode.IN_DOUBT)] * 2))
        )
        error = await self.expect_error(ServerError, client.delete("k", token=None))
        self.assertTrue(error.possibly_applied)
        await client.delete("k")
        self.assertEqual([request.header.is_retry for request in self.log], [False, False, True])

    async def test_error_after_an_attempt_in_doubt_is_possibly_applied(self) -> None:
        script = follow_script(refuse_with(ErrorCode.IN_DOUBT), refuse_with(ErrorCode.DISK_FULL))
        client = await self.connect(await self.start_node(script))
        error = await self.expect_error(ServerError, client.put("k", "v"))
        self.assertEqual((error.code, error.possibly_applied), (ErrorCode.DISK_FULL, True))
        self.assertTrue(pickle.loads(pickle.dumps(error)).possibly_applied)

    async def test_first_attempt_that_is_too_old_twice_reads_the_clock_again(self) -> None:
        node = await self.start_node(follow_script(*[refuse_with(ErrorCode.TOO_OLD)] * 2))
        client = await self.connect(node)
        node.config.clock_us = 900_000_000
        await client.put("k", "v")
        self.assertFalse(self.log[2].header.is_retry)
        self.assertGreaterEqual(self.log[2].header.first_attempt_us or 0, 900_000_000)

    async def test_repeated_write_that_is_too_old_fails_in_doubt(self) -> None:
        client = await self.connect(
            await self.start_node(
                follow_script(Received.disconnect, refuse_with(ErrorCode.TOO_OLD))
            )
        )
        error = await self.expect_error(ServerError, client.put("k", "v"))
        self.assertEqual((error.code, error.possibly_applied), (ErrorCode.TOO_OLD, True))

    async def test_write_with_a_malformed_acknowledgment_fails_in_doubt(self) -> None:
        client = await self.connect(await self.start_node(lambda request: request.reply(b"")))
        error = await self.expect_error(ProtocolError, client.put("k", "v"))
        self.assertTrue(error.possibly_applied)
