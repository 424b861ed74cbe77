"""How the client learns and follows the cluster's nodes."""

from contextlib import suppress

from coronet import AsyncClient, ConnectError, CoronetError, ErrorCode

from .fake import FakeNode, NodeConfig, refuse_with
from .support import KEY, ScriptedTest, announce_topology, find_key, poll_for


async def stop_nodes(nodes: list[FakeNode]) -> None:
    for node in nodes:
        await node.stop()


async def put_until_success(client: AsyncClient) -> None:
    for _ in poll_for("the client finds the moved nodes"):
        with suppress(CoronetError):
            await client.put(KEY, "v")
            return


class DiscoveryTest(ScriptedTest):
    async def test_one_reachable_address_is_enough_to_connect(self) -> None:
        nodes = await self.start_cluster(2)
        await nodes[0].stop()
        client = await self.connect(*nodes)
        await client.put(KEY, "v", token=None)

    async def test_connect_error_names_all_unreachable_addresses(self) -> None:
        nodes = await self.start_cluster(2)
        await stop_nodes(nodes)
        error = await self.expect_error(ConnectError, self.connect(*nodes))
        for node in nodes:
            self.assertIn(node.address, str(error))

    async def test_reply_with_newer_epoch_triggers_a_topology_refresh(self) -> None:
        nodes = await self.start_cluster(3)
        client = await self.connect(nodes[0], topology_max_age=3600)
        announce_topology(nodes, epoch=2)
        for _ in poll_for("requests have the new epoch"):
            await client.get(KEY)
            if self.log[-1].header.epoch == 2:
                break
        announce_topology(nodes, epoch=1)
        topology = await client.topology()
        self.assertEqual(topology and topology.epoch, 2)

    async def test_topology_is_refreshed_after_its_max_age(self) -> None:
        nodes = await self.start_cluster(2)
        client = await self.connect(nodes[0], topology_max_age=0.02)
        announce_topology(nodes, dead=[0])
        for _ in poll_for("requests avoid the dead node"):
            await client.get(KEY)
            if self.take_receivers() == [1]:
                break

    async def test_connections_to_a_node_that_has_left_are_closed(self) -> None:
        nodes = await self.start_cluster(3)
        client = await self.connect(nodes[0])
        await client.get(find_key(2))
        announce_topology(nodes[:2], epoch=2)
        for _ in poll_for("the connection closes"):
            await client.topology()
            if nodes[2].conns[0].transport.is_closing():
                break

    async def test_client_finds_moved_cluster_through_its_seed_address(self) -> None:
        first = await self.start_cluster(3)
        forwarded = await self.start_node(refuse_with(ErrorCode.BUSY), first[0].config)
        client = await self.connect(forwarded)
        await forwarded.stop()
        await client.put(KEY, "v")
        await client.topology()
        await stop_nodes(first)
        second = await self.start_cluster(3)
        forwarded.config = second[0].config
        await forwarded.start()
        await put_until_success(client)

    async def test_client_finds_moved_cluster_through_a_learned_address(self) -> None:
        first = await self.start_cluster(3)
        client = await self.connect(first[0])
        second = await self.start_cluster(3)
        for node in first:
            node.config.topology = second[0].config.topology
        await client.topology()
        await stop_nodes(first)
        await put_until_success(client)
        await stop_nodes(second)
        announce_topology(first)
        await first[2].start()
        await put_until_success(client)

    async def test_another_cluster_at_the_seed_address_is_rejected(self) -> None:
        nodes = await self.start_cluster(2)
        client = await self.connect(nodes[0], max_retries=3)
        await stop_nodes(nodes)
        for node in nodes:
            node.config.id += 98
        announce_topology(nodes)
        await nodes[0].start()
        await self.expect_error(ConnectError, client.topology())
        await self.expect_error(ConnectError, client.put(KEY, "v"))
        self.assertEqual(self.log, [])

    async def test_another_node_at_the_address_of_a_member_is_rejected(self) -> None:
        nodes = await self.start_cluster(2)
        client = await self.connect(nodes[1])
        nodes[0].config = NodeConfig(id=99)
        await client.put(KEY, "v")
        self.assertEqual(self.take_receivers(), [1])
