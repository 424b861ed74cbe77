"""The client's view of the cluster: finds its nodes and follows its topology."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from time import monotonic

from .._core.address import Address, parse_address
from .._core.layout import Layout
from .._core.routing import Router, Target, locate_key
from .._core.settings import ClientSettings
from ..errors import ConnectError, CoronetError, ProtocolError
from ..responses import Member, Topology
from .node import Contact, Node, contact_address

_MIN_REFRESH_INTERVAL = 0.1
# Applies while a node is down or the placement table is missing.
_DEGRADED_MAX_AGE = 1.0
# Time that the known members have to respond before all addresses are tried.
_MEMBERS_TIMEOUT = 1.0
_PROBE_POLL_INTERVAL = 0.005
_MAX_QUERIED_MEMBERS = 5
_MAX_LEARNED_ADDRESSES = 64


class Cluster:
    """Has no topology and no members for a standalone node and for a pinned client."""

    def __init__(self, seeds: list[Address], contact: Contact, settings: ClientSettings) -> None:
        self.router = Router()
        self._contact = contact.node
        self._initial_layout = contact.layout
        self._settings = settings
        self._seeds = seeds
        self._learned: deque[Address] = deque(maxlen=_MAX_LEARNED_ADDRESSES)
        self._members: dict[str, Node] = {}
        self._refresh: asyncio.Task[None] | None = None
        self._probing: set[asyncio.Task[None]] = set()
        self._refreshed_at = monotonic()
        self._is_closed = False
        if contact.topology and not settings.pinned:
            self._install_topology(contact.node, contact.topology)

    @property
    def layout(self) -> Layout:
        return self._contact.layout or self._initial_layout

    @property
    def epoch(self) -> int:
        return (self.router.topology or self.layout).epoch

    def locate_key(self, key: bytes) -> Target:
        return locate_key(key, self.layout.partitions)

    def choose_node(self, target: Target, tried: list[str]) -> Node:
        node_id = self.router.choose_node(target, tried, monotonic())
        return self._contact if node_id is None else self._members[node_id]

    def refresh_if_stale(self, source: Node | None, *, is_outdated: bool) -> None:
        """Refreshes in the background. Outdated: a node failed, or a reply had a newer epoch."""
        if self.router.topology is None or self._refresh or self._is_closed:
            return
        max_age = self._settings.topology_max_age
        if is_outdated:
            max_age = _MIN_REFRESH_INTERVAL
        elif self.router.is_degraded():
            max_age = min(max_age, _DEGRADED_MAX_AGE)
        if monotonic() - self._refreshed_at >= max_age:
            self._refresh = asyncio.create_task(self._run_refresh(source))

    async def _run_refresh(self, source: Node | None) -> None:
        try:
            # If no node responds, requests fail as well, and the next one starts another refresh.
            with suppress(CoronetError):
                await self.fetch_topology(source)
        finally:
            self._refreshed_at = monotonic()
            self._refresh = None

    async def probe_suspects(
        self, max_wait: float, deadline: float, is_enough: Callable[[], bool]
    ) -> None:
        """Asks the members that are reported as down for their topology.

        Waits until `is_enough`, until each probe has ended or run for `max_wait`, or for half of
        the time until `deadline`.
        """
        router = self.router
        until = (monotonic() + deadline) / 2
        for node in router.suspects:
            if not self._is_closed and router.probes[node].start_if_due(monotonic()):
                task = asyncio.create_task(self._run_probe(self._members[node]))
                self._probing.add(task)
                task.add_done_callback(self._probing.discard)
        while not self._is_closed and not is_enough() and (now := monotonic()) < until:
            if not any(router.probes[node].is_awaited(max_wait, now) for node in router.suspects):
                return
            await asyncio.sleep(_PROBE_POLL_INTERVAL)

    async def _run_probe(self, node: Node) -> None:
        topology = None
        with suppress(CoronetError):
            topology = await node.fetch_topology()
            if topology and self.router.is_worse_than(topology):
                self._install_topology(self._contact, topology)
        self.router.probes[node.id].finish(topology is not None, monotonic())

    async def fetch_topology(self, source: Node | None = None) -> Topology | None:
        """Queries `source`, then other members, then every address that the cluster ever had."""
        if self.router.topology is None:
            return await self._contact.fetch_topology()
        if not await self._query_members(source) and not await self._query_all_addresses():
            raise ConnectError("no node of the cluster responds: check it with `coronet status`")
        return self.router.topology

    async def _query_members(self, source: Node | None) -> bool:
        def rank_node(node: Node) -> tuple[bool, ...]:
            return node is source, self.router.is_usable(node.id, monotonic()), node.is_connected()

        nodes = sorted(self._members.values(), key=rank_node, reverse=True)
        with suppress(TimeoutError):
            async with asyncio.timeout(_MEMBERS_TIMEOUT):
                for node in nodes[:_MAX_QUERIED_MEMBERS]:
                    with suppress(CoronetError):
                        if topology := await node.fetch_topology():
                            self._install_topology(self._contact, topology)
                            return True
        return False

    async def _query_all_addresses(self) -> bool:
        addresses = {*self._seeds, *self._learned}
        queries = [asyncio.create_task(self._query_address(address)) for address in addresses]
        try:
            for query in asyncio.as_completed(queries):
                if await query:
                    return True
            return False
        finally:
            for task in queries:
                task.cancel()
            await asyncio.wait(queries)

    async def _query_address(self, address: Address) -> bool:
        with suppress(CoronetError):
            node, _, topology = await contact_address(address, self._settings)
            # A node of another cluster may have taken over the address.
            if topology and any(member.id in self._members for member in topology.members):
                self._install_topology(node, topology)
                return True
            node.retire()
        return False

    def _install_topology(self, contact: Node, topology: Topology) -> None:
        """Ignores a topology with an older placement table. Retires nodes that end up unused."""
        previous = {contact, self._contact, *self._members.values()}
        current = self.router.topology
        try:
            if self._is_closed or (current and topology.epoch < current.epoch):
                return
            self._members = {
                member.id: self._find_node(member, contact) for member in topology.members
            }
            self._contact = self._members.get(contact.id, contact)
            self.router.set_topology(topology)
        finally:
            for node in previous - {self._contact, *self._members.values()}:
                node.retire()

    def _find_node(self, member: Member, contact: Node) -> Node:
        try:
            address = parse_address(member.address)
        except ValueError as error:
            raise ProtocolError(f"node {member.id} has an invalid address: {error}") from None
        if address not in self._learned:
            self._learned.append(address)
        node = self._members.get(member.id, contact)
        # With port forwarding, the address that the client used differs from the announced one.
        # It stays in use for as long as it works.
        if node.id != member.id or not (node.address == address or node.is_connected()):
            node = Node(member.id, address, member.cores, self._settings)
        node.is_member = True
        return node

    async def close(self) -> None:
        self._is_closed = True
        for node in {self._contact, *self._members.values()}:
            node.retire()
        if tasks := [task for task in (self._refresh, *self._probing) if task]:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        # Transports close their sockets in the next iteration of the loop.
        await asyncio.sleep(0)


async def connect_cluster(seeds: list[Address], settings: ClientSettings) -> Cluster:
    """Connects through the first of `seeds` that responds."""
    errors = []
    for seed in seeds:
        try:
            contact = await contact_address(seed, settings)
        except CoronetError as error:
            errors.append(error)
            continue
        try:
            return Cluster(seeds, contact, settings)
        except ProtocolError:
            contact.node.retire()
            raise
    # A refused login is more informative than an unreachable node.
    refusal = next((error for error in errors if not error.is_retryable), None)
    raise refusal or ConnectError("; ".join(map(str, errors)))
