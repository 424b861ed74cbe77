"""The times in a write when clocks differ, step or stop."""

import asyncio
from struct import pack

from .fake import NodeConfig, Received, follow_script
from .support import ScriptedTest, find_key

HOUR_MICROS = 3_600_000_000


class ClockTest(ScriptedTest):
    def list_hours(self) -> list[int]:
        return [(write.header.first_attempt_us or 0) // HOUR_MICROS for write in self.log]

    async def test_each_attempt_has_the_whole_lifetime_as_a_duration(self) -> None:
        node = await self.start_node(follow_script(Received.disconnect))
        client = await self.connect(node)
        await client.put("k", "v", ttl=0.0045)
        sent = [(write.header.expiry_ms, write.header.is_lifetime) for write in self.log]
        self.assertEqual(sent, [(5, True)] * 2)

    async def test_wrong_clock_of_one_node_is_not_sent_to_another(self) -> None:
        nodes = await self.start_cluster(2)
        nodes[0].config.clock_us = 9 * HOUR_MICROS
        client = await self.connect(*nodes)
        for partition in range(3):
            await client.put(find_key(partition), "v")
        self.assertEqual(self.list_hours(), [9, 0, 9])

    async def test_write_is_not_dated_before_an_earlier_one_through_another_node(self) -> None:
        script = follow_script(lambda write: write.reply(pack("<QH", 1_900_000 << 12, 0)))
        nodes = await self.start_cluster(3, script)
        nodes[1].config.clock_us = 9 * HOUR_MICROS
        client = await self.connect(*nodes)
        for partition in range(3):
            await client.put(find_key(partition), "v")
        self.assertIn(self.log[2].header.first_attempt_us or 0, range(1_900_000, HOUR_MICROS))

    async def test_first_attempts_follow_a_clock_that_steps_back(self) -> None:
        node = await self.start_node(config=NodeConfig(clock_us=9 * HOUR_MICROS))
        client = await self.connect(node)
        node.config.clock_us = 0
        await client.put("k", "v")
        await asyncio.sleep(1.1)
        await client.put("k", "v")
        self.assertEqual(self.list_hours()[-1], 0)
