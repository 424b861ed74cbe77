"""What the blocking client adds: threads, and the life cycle of its event loop."""

import asyncio
import gc
import inspect
import os
import threading
from unittest.mock import patch

from coronet import AsyncClient, Client, ClientClosedError

from .fake import FakeNode, Received
from .support import LONG_TIMEOUTS, ScriptedTest, poll_for


def describe_methods(client: type) -> dict[str, object]:
    return {
        name: (inspect.signature(method).parameters, method.__doc__)
        for name, method in vars(client).items()
        if not name.startswith("_")
    }


class BlockingTest(ScriptedTest):
    def create_client(self, node: FakeNode) -> Client:
        client = Client(node.address, **LONG_TIMEOUTS)
        self.addCleanup(client.close)
        return client

    def test_both_clients_have_the_same_methods(self) -> None:
        self.assertEqual(describe_methods(Client), describe_methods(AsyncClient))

    async def test_blocking_client_works_from_several_threads(self) -> None:
        node = await self.start_node()
        client = self.create_client(node)
        keys = [b"%d" % number for number in range(100)]
        responses = await asyncio.gather(*(asyncio.to_thread(client.get, key) for key in keys))
        self.assertEqual([response.value for response in responses], keys)
        self.assertEqual(len(node.conns), 1)

    async def test_merge_function_may_use_the_client(self) -> None:
        client = self.create_client(await self.start_node())
        await asyncio.to_thread(client.update, "k", lambda _: client.get("other").value)
        self.assertEqual(self.log[2].value, b"other")

    async def test_close_fails_a_running_write_in_doubt(self) -> None:
        client = self.create_client(await self.start_node(Received.ignore))
        write = asyncio.create_task(asyncio.to_thread(client.put, "k", "v"))
        await self.wait_for_requests(1)
        client.close()
        error = await self.expect_error(ClientClosedError, write)
        self.assertTrue(error.possibly_applied)
        self.assertRaises(ClientClosedError, client.get, "k")

    async def test_client_that_was_used_before_fork_refuses_requests(self) -> None:
        client = self.create_client(await self.start_node())
        await asyncio.to_thread(client.connect)
        with patch("os.getpid", return_value=os.getpid() + 1):
            self.assertRaisesRegex(ClientClosedError, "fork", client.get, "k")
            client.close()
        await asyncio.to_thread(client.get, "k")

    async def test_dropped_client_ends_its_thread(self) -> None:
        node = await self.start_node()
        await asyncio.to_thread(lambda: Client(node.address, **LONG_TIMEOUTS).get("k"))
        for _ in poll_for("the thread ends"):
            gc.collect()
            if all(thread.name != "coronet" for thread in threading.enumerate()):
                break
