"""MULTI_GET and listings over several data cores."""

from struct import pack, unpack

from coronet import ErrorCode, GetResponse

from .fake import (
    FLAG_MORE,
    PARTITIONS,
    NodeConfig,
    Received,
    encode_siblings,
    follow_script,
    prefix_length,
)
from .support import ScriptedTest
from .wire import Limits, Op, find_core, find_partition

CORES = 3
STATUS_BY_FIRST_BYTE = {b"n": 1, b"c": ErrorCode.CORRUPTION, b"b": ErrorCode.BUSY}


def serve_multi_get(request: Received) -> None:
    """Sends one frame per key, last key first."""
    if request.op == Op.GET:
        return request.serve()
    keys = [request.body.read_bytes(4) for _ in range(request.body.read_int(2))]
    for index, key in reversed(list(enumerate(keys))):
        assert find_core(find_partition(key, PARTITIONS), PARTITIONS, CORES) == request.conn.core
        status = STATUS_BY_FIRST_BYTE.get(key[:1], 0)
        siblings = {0: encode_siblings(key), 1: encode_siblings()}.get(status, b"")
        request.reply(pack("<3H", 1, index, status) + siblings, flags=FLAG_MORE if index else 0)


def serve_listing(request: Received) -> None:
    """Each partition has one key: the prefix and the partition's number."""
    limit, prefix_bytes, cursor_bytes = unpack("<I4xII", request.body.read_exactly(16))
    prefix = request.body.read_exactly(prefix_bytes)
    start = request.body.read_int(cursor_bytes)
    assert find_core(start, PARTITIONS, CORES) == request.conn.core
    end = min(start + limit, (request.conn.core + 1) * PARTITIONS // CORES)
    body = pack("<I", end - start)
    for partition in range(start, end):
        body += pack("<QQH", 1, 5, 1) + prefix_length(4, prefix + bytes([partition]))
    request.reply(body + prefix_length(4, bytes([end]) if end < PARTITIONS else b""), partition=end)


class ManyKeysTest(ScriptedTest):
    async def test_unknown_keyspace_is_named_for_each_key(self) -> None:
        body = pack("<3H", 1, 0, ErrorCode.UNKNOWN_KEYSPACE)
        client = await self.connect(await self.start_node(lambda request: request.reply(body)))
        self.assertIn("carts", str(await client.keyspace("carts").multi_get(["k"])))

    async def test_multi_get_is_split_by_core_and_reassembled_in_order(self) -> None:
        client = await self.connect(await self.start_node(serve_multi_get, NodeConfig(cores=CORES)))
        keys = [b"%d" % (number % 90) for number in range(100)] + [b"busy"]
        results = await client.multi_get([*keys, "not found", "corrupt"])
        outcomes = [
            result.value if isinstance(result, GetResponse) else result.code for result in results
        ]
        self.assertEqual(outcomes, [*keys, None, ErrorCode.CORRUPTION])
        self.assertEqual([request.op for request in self.log], [Op.MULTI_GET] * CORES + [Op.GET])

    async def test_multi_get_stays_within_max_frame(self) -> None:
        config = NodeConfig(cores=CORES, limits=Limits(16384, 65536, 1000, 16))
        client = await self.connect(await self.start_node(serve_multi_get, config))
        results = await client.keyspace("a").multi_get(f"{number:0813}" for number in range(100))
        self.assertTrue(all(isinstance(result, GetResponse) for result in results))
        self.assertLessEqual(max(request.frame_bytes for request in self.log), 16384)

    async def test_listing_spans_cores_and_survives_a_disconnect(self) -> None:
        script = follow_script(serve_listing, Received.disconnect, *[serve_listing] * PARTITIONS)
        client = await self.connect(await self.start_node(script, NodeConfig(cores=CORES)))
        keys = [listed.key async for listed in client.list_keys("p/", page_size=3)]
        self.assertEqual(keys, [b"p/" + bytes([partition]) for partition in range(PARTITIONS)])

    async def test_listing_resumes_from_a_position(self) -> None:
        node = await self.start_node(serve_listing, NodeConfig(cores=CORES))
        first = await (await self.connect(node)).list_page()
        assert first.next_position
        second = await (await self.connect(node)).list_page(position=first.next_position)
        self.assertEqual(second.keys[0].key, bytes([len(first.keys)]))
