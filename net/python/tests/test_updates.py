"""`update` reads, merges and writes a key until no write came in between."""

import asyncio

from coronet import ErrorCode, ServerError
from coronet.responses import Merge

from .fake import Received, encode_siblings, follow_script, refuse_with
from .support import ScriptedTest
from .wire import Op


class Register:
    """The siblings of one key, numbered by arrival. A context is the highest number seen."""

    def __init__(self) -> None:
        self.siblings: dict[int, bytes] = {}

    def serve_request(self, request: Received) -> None:
        newest = max(self.siblings, default=0)
        if request.op == Op.GET:
            return request.reply(encode_siblings(*self.siblings.values(), context=b"%d" % newest))
        seen = int(request.context or 0)
        self.siblings = {number: value for number, value in self.siblings.items() if number > seen}
        self.siblings[newest + 1] = request.value
        request.serve()


def unite_with(byte: int) -> Merge:
    return lambda siblings: bytes(sorted({byte}.union(*(sibling.value for sibling in siblings))))


class UpdateTest(ScriptedTest):
    async def test_concurrent_updates_merge_all_siblings(self) -> None:
        client = await self.connect(*await self.start_cluster(2, Register().serve_request))
        await client.put("k", b"\0")
        await client.put("k", b"\1")
        unchanged = await client.update("k", lambda _: None)
        self.assertEqual(len(unchanged.siblings), 2)
        await asyncio.gather(*(client.update("k", unite_with(byte)) for byte in range(2, 10)))
        merged = await client.update("k", unite_with(10))
        self.assertEqual([sibling.value for sibling in merged.siblings], [bytes(range(11))])

    async def test_update_rereads_the_key_when_its_context_is_refused(self) -> None:
        script = follow_script(Received.serve, refuse_with(ErrorCode.BAD_CONTEXT))
        client = await self.connect(await self.start_node(script))
        await client.update("k", lambda _: "v")
        self.assertEqual([request.op for request in self.log], [Op.GET, Op.PUT] * 2 + [Op.GET])

    async def test_failed_read_after_the_write_is_possibly_applied(self) -> None:
        script = follow_script(Received.serve, Received.serve, refuse_with(ErrorCode.CORRUPTION))
        client = await self.connect(await self.start_node(script))
        error = await self.expect_error(ServerError, client.update("k", lambda _: "v"))
        self.assertTrue(error.possibly_applied)

    async def test_key_without_a_reachable_replica_is_written_but_not_reported_absent(self) -> None:
        register = Register()

        def serve_as_fallback(request: Received) -> None:
            if request.op == Op.PUT or register.siblings:
                register.serve_request(request)
            elif request.header.r == 253:
                request.reply(encode_siblings(context=b"0"), acks=0)
            else:
                refuse_with(ErrorCode.NOT_ENOUGH_REPLICAS)(request)

        client = await self.connect(await self.start_node(serve_as_fallback))
        await self.expect_error(ServerError, client.update("k", lambda _: None, max_retries=0))
        self.assertEqual((await client.update("k", lambda _: "v", max_retries=0)).value, b"v")
        self.log.clear()
        await client.update("k", lambda _: None, w="available")
        self.assertEqual([request.header.r for request in self.log], [253])

    async def test_last_node_is_updated_if_the_keyspace_writes_at_the_level_available(self) -> None:
        register = Register()
        w = b"2"

        def serve_as_last_node(request: Received) -> None:
            if request.op == Op.KEYSPACE:
                keyspace = b"\1\0" + bytes(12) + b"\7\0default\1\0\1\0w"
                request.reply(keyspace + len(w).to_bytes(2, "little") + w)
            elif request.op == Op.PUT or request.header.r == 253:
                register.serve_request(request)
            else:
                refuse_with(ErrorCode.NOT_ENOUGH_REPLICAS)(request)

        client = await self.connect(await self.start_node(serve_as_last_node))
        await self.expect_error(ServerError, client.update("k", lambda _: "v"))
        w = b"available"
        await self.expect_error(ServerError, client.update("k", lambda _: "v", r="quorum"))
        self.assertEqual((await client.update("k", lambda _: "v")).value, b"v")
