"""The client and a cluster: which node receives a request, and which one after a failure."""

from coronet import (
    AccessError,
    ConnectionLostError,
    ErrorCode,
    GetResponse,
    InvalidSizeError,
    NotEnoughReplicasError,
    ServerError,
    UnknownKeyspaceError,
)

from .fake import PARTITIONS, Received, follow_script, refuse_with
from .support import KEY, ScriptedTest, announce_topology, find_key
from .wire import compute_xxh3, find_partition


class RoutingTest(ScriptedTest):
    async def test_request_goes_to_the_first_replica_of_its_key(self) -> None:
        nodes = await self.start_cluster(4)
        client = await self.connect(nodes[2])
        for partition in range(12):
            response = await client.get(find_key(partition))
            self.assertEqual(int(response.info.node, 16), partition % 4)

    async def test_leaf_selects_the_replicas_in_a_split_partition(self) -> None:
        nodes = await self.start_cluster(4)
        announce_topology(nodes, splits=2)
        client = await self.connect(nodes[2])
        for key in map(find_key, range(12)):
            response = await client.get(key)
            self.assertEqual(int(response.info.node, 16), (compute_xxh3(key) & 0xFF) >> 6)

    async def test_pinned_client_uses_only_its_node(self) -> None:
        nodes = await self.start_cluster(4)
        client = await self.connect(nodes[2], pinned=True)
        self.assertIsNotNone(await client.topology())
        for partition in range(4):
            await client.get(find_key(partition))
        self.assertEqual(self.take_receivers(), [2] * 4)

    async def test_node_that_refuses_the_login_is_passed_over_or_named(self) -> None:
        nodes = await self.start_cluster(3)
        nodes[1].greet = refuse_with(ErrorCode.UNAUTHENTICATED)
        client = await self.connect(nodes[0])
        await client.get(find_key(1))
        self.assertEqual(self.take_receivers(), [2])
        error = await self.expect_error(AccessError, self.connect(nodes[1]))
        self.assertIn(f"(at {nodes[1].address})", str(error))

    async def test_dead_nodes_receive_no_requests(self) -> None:
        nodes = await self.start_cluster(3)
        announce_topology(nodes, dead=[1])
        client = await self.connect(nodes[0])
        for partition in range(3):
            await client.put(find_key(partition), "v")
        self.assertEqual(self.take_receivers(), [0, 2, 2])

    async def test_multi_get_sends_each_key_to_its_first_replica(self) -> None:
        client = await self.connect(*await self.start_cluster(3))
        keys = [b"%d" % number for number in range(600)]
        *results, empty = await client.multi_get([*keys, b""])
        self.assertEqual(
            [result.value for result in results if isinstance(result, GetResponse)], keys
        )
        self.assertIsInstance(empty, InvalidSizeError)
        for request in self.log:
            self.assertEqual(request.node, find_partition(request.key, PARTITIONS) % 3)


class FailoverTest(ScriptedTest):
    async def test_request_refused_by_one_node_is_retried_on_the_others(self) -> None:
        for code in (ErrorCode.NOT_ENOUGH_REPLICAS, ErrorCode.BUSY, ErrorCode.SHUTTING_DOWN):
            nodes = await self.start_cluster(3, follow_script(*[refuse_with(code)] * 2))
            client = await self.connect(*nodes)
            await client.put(KEY, "v")
            self.assertEqual(self.take_receivers(), [0, 1, 2], code)

    async def test_refusal_is_not_final_if_the_others_have_only_lost_a_connection(self) -> None:
        script = follow_script(Received.disconnect, Received.disconnect)
        nodes = await self.start_cluster(3, script)
        nodes[2].handle = refuse_with(ErrorCode.NOT_ENOUGH_REPLICAS)
        response = await (await self.connect(*nodes)).put(KEY, "v")
        self.assertIn(int(response.info.node, 16), (0, 1))

    async def test_request_refused_by_all_nodes_fails_after_the_retries(self) -> None:
        nodes = await self.start_cluster(3, refuse_with(ErrorCode.NOT_ENOUGH_REPLICAS))
        client = await self.connect(*nodes)
        await self.expect_error(NotEnoughReplicasError, client.put(KEY, "v", max_retries=5))
        self.assertEqual(self.take_receivers(), [0, 1, 2] * 2)
        error = await self.expect_error(NotEnoughReplicasError, client.put(KEY, "v"))
        self.assertEqual((error.is_retryable, error.possibly_applied), (True, False))
        self.assertEqual(self.take_receivers(), [0, 1, 2])

    async def test_unknown_keyspace_fails_after_each_node_refused_it_once(self) -> None:
        nodes = await self.start_cluster(3, refuse_with(ErrorCode.UNKNOWN_KEYSPACE))
        client = await self.connect(*nodes)
        error = await self.expect_error(UnknownKeyspaceError, client.keyspace("crats").get(KEY))
        self.assertIn('"crats"', str(error))
        self.assertEqual(self.take_receivers(), [0, 1, 2])

    async def test_server_error_takes_precedence_over_unreachable_node(self) -> None:
        nodes = await self.start_cluster(2, refuse_with(ErrorCode.NOT_ENOUGH_REPLICAS))
        client = await self.connect(*nodes)
        await nodes[1].stop()
        await self.expect_error(NotEnoughReplicasError, client.put(KEY, "v", max_retries=1))

    async def test_read_that_timed_out_on_one_node_is_retried_on_another(self) -> None:
        nodes = await self.start_cluster(2)
        nodes[0].handle = refuse_with(ErrorCode.DEADLINE_EXCEEDED)
        client = await self.connect(*nodes)
        await client.get(KEY)
        pinned = await self.connect(*nodes, pinned=True)
        error = await self.expect_error(ServerError, pinned.get(KEY))
        self.assertEqual(error.code, ErrorCode.DEADLINE_EXCEEDED)

    async def test_lost_write_is_retried_on_the_next_replica_with_its_token(self) -> None:
        client = await self.connect(
            *await self.start_cluster(3, follow_script(Received.disconnect))
        )
        await client.put(KEY, "v")
        first, second = (request.header for request in self.log)
        self.assertEqual((second.token, second.is_retry), (first.token, True))
        self.assertEqual(self.take_receivers(), [0, 1])

    async def test_retry_caps_first_attempt_at_the_clock_of_its_node(self) -> None:
        nodes = await self.start_cluster(2, follow_script(Received.disconnect))
        nodes[0].config.clock_us = 900_000_000
        client = await self.connect(*nodes)
        await client.put(KEY, "v")
        first, second = (request.header.first_attempt_us for request in self.log)
        assert first is not None and second is not None
        self.assertGreaterEqual(first, 900_000_000)
        self.assertLessEqual(second, 1_000_000)

    async def test_lost_write_without_token_fails_in_doubt(self) -> None:
        client = await self.connect(*await self.start_cluster(3, Received.disconnect))
        error = await self.expect_error(ConnectionLostError, client.put(KEY, "v", token=None))
        self.assertTrue(error.possibly_applied)
        self.assertEqual(self.take_receivers(), [0])

    async def test_write_in_doubt_at_one_node_and_refused_by_the_next_stays_in_doubt(self) -> None:
        script = follow_script(refuse_with(ErrorCode.IN_DOUBT), refuse_with(ErrorCode.DISK_FULL))
        client = await self.connect(*await self.start_cluster(2, script))
        error = await self.expect_error(ServerError, client.put(KEY, "v"))
        self.assertEqual((error.code, error.possibly_applied), (ErrorCode.DISK_FULL, True))
        self.assertEqual(self.take_receivers(), [0, 1])

    async def test_unresponsive_node_is_abandoned_after_the_attempt_timeout(self) -> None:
        nodes = await self.start_cluster(2)
        nodes[0].handle = Received.ignore
        client = await self.connect(*nodes, attempt_timeout=0.02)
        await client.put(KEY, "v")
        self.assertTrue(self.log[0].header.is_retry)
        self.assertEqual(self.take_receivers(), [1])


class HedgeTest(ScriptedTest):
    async def test_read_leaves_a_silent_node_and_reports_it(self) -> None:
        nodes = await self.start_cluster(2)
        nodes[0].handle = Received.ignore
        client = await self.connect(nodes[0])
        with self.assertLogs("coronet", "WARNING") as logs:
            self.assertEqual((await client.get(KEY)).value, KEY)
        self.assertIn(f"node {nodes[0].address} is silent", logs.output[0])
        counters = client.counters()
        self.assertEqual([counters[name] for name in ("hedges_won", "node_failures")], [1, 0])
