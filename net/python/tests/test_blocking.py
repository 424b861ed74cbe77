"""Threads, Ctrl-C, `fork`, cancellation and closing."""

import asyncio
import inspect
import signal
import sys
from subprocess import PIPE

from coronet import AsyncClient, Client, ClientClosedError

from .fake import FakeNode, Received, follow_script
from .support import LONG_TIMEOUTS, WAIT_TIMEOUT, ScriptedTest

FORKING = """
import os, sys, coronet
used, unused = coronet.Client(sys.argv[1]), coronet.Client(sys.argv[1])
used.put("k", "v")
for _ in range(3):
    if not os.fork():
        unused.put("k", "v")
        try:
            used.get("k")
        except coronet.ClientClosedError as error:
            used.close()
            sys.exit("fork" not in str(error))
        sys.exit(1)
    assert os.wait()[1] == 0
used.put("k", "v")
"""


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

    async def test_ctrl_c_ends_a_call(self) -> None:
        node = await self.start_node(Received.ignore)
        program = f"import coronet; coronet.Client('{node.address}').get('k', timeout=600)"
        child = await asyncio.create_subprocess_exec(
            *("env", "--default-signal=INT", sys.executable, "-c", program), stderr=PIPE
        )
        await self.wait_for_requests(1)
        child.send_signal(signal.SIGINT)
        async with asyncio.timeout(WAIT_TIMEOUT):
            self.assertIn(b"KeyboardInterrupt", (await child.communicate())[1])

    async def test_children_of_a_fork_connect_anew_and_have_their_own_tokens(self) -> None:
        node = await self.start_node()
        child = await asyncio.create_subprocess_exec(sys.executable, "-c", FORKING, node.address)
        self.assertEqual(await child.wait(), 0)
        self.assertEqual(len({request.header.token for request in self.log}), 5)
        self.assertEqual(len(node.conns), 4)

    async def test_dropped_client_closes_its_connection(self) -> None:
        node = await self.start_node()
        await asyncio.to_thread(lambda: Client(node.address, **LONG_TIMEOUTS).get("k"))
        async with asyncio.timeout(WAIT_TIMEOUT):
            while not node.conns[0].transport.is_closing():
                await asyncio.sleep(0.001)


class AsyncTest(ScriptedTest):
    async def test_dropped_client_closes_its_connection(self) -> None:
        node = await self.start_node()
        await AsyncClient(node.address, **LONG_TIMEOUTS).get("k")
        async with asyncio.timeout(WAIT_TIMEOUT):
            while not node.conns[0].transport.is_closing():
                await asyncio.sleep(0.001)

    async def test_canceled_write_is_not_retried(self) -> None:
        client = await self.connect(await self.start_node(follow_script(Received.ignore)))
        write = asyncio.create_task(client.put("k", "v"))
        await self.wait_for_requests(1)
        write.cancel()
        await client.get("a")
        self.log[0].disconnect()
        for _ in range(20):
            await client.get("b")
        self.assertEqual([request.key for request in self.log].count(b"k"), 1)

    async def test_close_fails_a_running_write_in_doubt(self) -> None:
        client = await self.connect(await self.start_node(Received.ignore))
        write = asyncio.create_task(client.put("k", "v"))
        await self.wait_for_requests(1)
        await client.close()
        self.assertTrue((await self.expect_error(ClientClosedError, write)).possibly_applied)
        await self.expect_error(ClientClosedError, client.get("k"))

    async def test_client_of_another_event_loop_refuses_requests(self) -> None:
        client = await self.connect(await self.start_node())
        await self.expect_error(ClientClosedError, asyncio.to_thread(asyncio.run, client.get("k")))
