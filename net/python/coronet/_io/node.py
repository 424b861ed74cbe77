"""One node: its address, its layout, and one connection per data core."""

import asyncio
from collections import defaultdict
from typing import NamedTuple

from .._core.address import Address
from .._core.frame import ANY_CORE, Op, Request
from .._core.layout import Layout, decode_topology
from .._core.settings import ClientSettings
from ..errors import ConnectError, RequestTimeoutError
from ..responses import Topology
from .link import Link, open_link


class Node:
    def __init__(
        self, node_id: str, address: Address, cores: int, settings: ClientSettings
    ) -> None:
        self.id = node_id
        self.address = address
        self.cores = max(1, cores)
        self.layout: Layout | None = None
        # The address of a member must lead to the same id, because a different node may belong to
        # another cluster. A standalone node may come back with a new id.
        self.is_member = False
        self._settings = settings
        self._links: dict[int, Link] = {}
        self._opening: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._is_retired = False

    def is_connected(self) -> bool:
        return any(link.is_open for link in self._links.values())

    async def ensure_link(self, core: int) -> Link:
        """Concurrent requests open only one connection."""
        async with self._opening[core]:
            link = self._links.get(core)
            if link is None or not link.is_open:
                dialed = self.address.port
                port = self.layout.choose_port(core, dialed) if self.layout else dialed
                link = await open_link(Address(self.address.host, port), core, self._settings)
                self.adopt_link(core, link)
            return link

    def adopt_link(self, core: int, link: Link) -> None:
        if self._is_retired or (self.is_member and link.layout.node != self.id):
            link.close()
            raise ConnectError(f"node {self.id} is no longer at {self.address}")
        self._links[core] = link
        self.layout = link.layout
        self.cores = len(link.layout.ports)

    async def fetch_topology(self) -> Topology | None:
        core = next((core for core, link in self._links.items() if link.is_open), 0)
        link = await self.ensure_link(core)
        try:
            async with asyncio.timeout(self._settings.connect_timeout):
                return decode_topology(await link.send_request(Request(Op.TOPOLOGY)))
        except TimeoutError:
            raise self.record_timeout() from None

    def record_timeout(self) -> RequestTimeoutError:
        for link in self._links.values():
            link.close_if_stalled(self._settings.stall_timeout)
        return RequestTimeoutError(
            f"no reply from {self.address} in time: check its load, or raise the timeout"
        )

    def retire(self) -> None:
        """Closes all connections for good, including those that are being opened."""
        self._is_retired = True
        for link in self._links.values():
            link.close()


class Contact(NamedTuple):
    """The node that responded at an address, with what it reported."""

    node: Node
    layout: Layout
    topology: Topology | None


async def contact_address(address: Address, settings: ClientSettings) -> Contact:
    link = await open_link(address, ANY_CORE, settings)
    node = Node(link.layout.node, address, len(link.layout.ports), settings)
    node.adopt_link(link.layout.core, link)
    try:
        return Contact(node, link.layout, await node.fetch_topology())
    except BaseException:
        node.retire()
        raise
