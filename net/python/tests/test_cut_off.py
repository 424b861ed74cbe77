"""Nodes that the client can reach report each other as down."""

from coronet import ErrorCode, GetResponse, NotEnoughReplicasError

from .fake import FakeNode, Received, follow_script, refuse_with
from .support import KEY, ScriptedTest, announce_topology

REFUSE = refuse_with(ErrorCode.NOT_ENOUGH_REPLICAS)


class CutOffTest(ScriptedTest):
    async def start_with_node_0_cut_off(self, its_epoch: int = 1) -> list[FakeNode]:
        nodes = await self.start_cluster(3)
        announce_topology(nodes, its_epoch, dead=[1, 2])
        topology = nodes[0].config.topology
        announce_topology(nodes, dead=[0])
        nodes[0].config.topology = topology
        nodes[0].handle = REFUSE
        return nodes

    async def test_client_of_a_cut_off_node_turns_to_the_majority(self) -> None:
        nodes = await self.start_with_node_0_cut_off()
        nodes[0].handle = Received.serve
        client = await self.connect(nodes[0])
        await client.get(KEY)
        self.assertEqual(self.take_receivers(), [1])

    async def test_client_is_served_if_the_cut_off_node_has_the_newest_table(self) -> None:
        client = await self.connect(*await self.start_with_node_0_cut_off(its_epoch=2))
        await client.put(KEY, "v")
        for result in await client.multi_get(["a", "b", "c"]):
            self.assertIsInstance(result, GetResponse)

    async def test_request_that_the_majority_refuses_goes_to_the_minority(self) -> None:
        nodes = await self.start_cluster(3, follow_script(REFUSE, REFUSE))
        announce_topology(nodes, dead=[2])
        client = await self.connect(nodes[0])
        await client.put(KEY, "v")
        self.assertEqual(self.take_receivers(), [0, 1, 2])

    async def test_refusal_of_a_cut_off_node_is_not_final_while_the_others_are_busy(self) -> None:
        nodes = await self.start_with_node_0_cut_off()
        nodes[1].handle = nodes[2].handle = follow_script(*[refuse_with(ErrorCode.BUSY)] * 5)
        client = await self.connect(nodes[1])
        await client.put(KEY, "v")

    async def test_refusal_is_final_and_certain_if_the_others_are_down(self) -> None:
        nodes = await self.start_with_node_0_cut_off()
        await nodes[1].stop()
        nodes[2].greet = Received.ignore
        client = await self.connect(nodes[0], attempt_timeout=0.05)
        error = await self.expect_error(NotEnoughReplicasError, client.put(KEY, "v"))
        self.assertFalse(error.possibly_applied)
