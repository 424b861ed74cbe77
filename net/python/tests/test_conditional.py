"""Retries of conditional writes, and nodes that lack them."""

from struct import pack

from coronet import AsyncClient, CoronetError, ErrorCode, InvalidSizeError, ServerError

from .fake import Handler, NodeConfig, Received, follow_script, refuse_with
from .support import ScriptedTest


class ConditionalTest(ScriptedTest):
    async def connect_to_script(self, *handlers: Handler) -> AsyncClient:
        node = await self.start_node(follow_script(*handlers))
        return await self.connect(node)

    async def test_lost_write_is_repeated_with_its_token_and_condition(self) -> None:
        applied = pack("<BQHHH", 1, 7, 0, 0, 0)
        client = await self.connect_to_script(Received.disconnect, lambda put: put.reply(applied))
        self.assertEqual((await client.put_if("k", "v", "absent")).hlc, 7)
        first, second = self.log
        self.assertTrue(first.header.token and second.header.is_retry)
        self.assertEqual((first.header.token, first.value), (second.header.token, second.value))

    async def test_write_that_is_too_old_never_begins_anew(self) -> None:
        client = await self.connect_to_script(refuse_with(ErrorCode.TOO_OLD))
        error = await self.expect_error(ServerError, client.delete_if("k", "present"))
        self.assertEqual((error.possibly_applied, len(self.log)), (True, 1))

    async def test_node_without_conditions_is_refused(self) -> None:
        node = await self.start_node(config=NodeConfig(features=2))
        with self.assertRaisesRegex(CoronetError, "release 0.1.0: upgrade it"):
            await self.connect(node)

    async def test_empty_or_misplaced_context_is_refused(self) -> None:
        client = await self.connect_to_script()
        await self.expect_error(InvalidSizeError, client.put_if("k", "v", b""))
        await self.expect_error(TypeError, client.put_if("k", "v", "present", context=b"seen"))
