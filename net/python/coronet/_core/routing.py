"""Chooses the node and the core for an attempt."""

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from ..responses import Topology
from .frame import NO_PARTITION
from .probe import Probe
from .xxh3 import compute_xxh3

# Seconds for which other nodes are preferred after a failure.
_NODE_FAILURE_BACKOFF = 1.0


class Target(NamedTuple):
    """A replica of the partition; any node without one; with a core, that core of the contact."""

    partition: int = NO_PARTITION
    core: int | None = None
    leaf: int = 0
    """The lowest byte of the key's hash, which selects the replicas in a split partition."""


def locate_key(key: bytes, partitions: int) -> Target:
    key_hash = compute_xxh3(key)
    return Target(key_hash * partitions >> 64, leaf=key_hash & 0xFF)


def find_partition(key: bytes, partitions: int) -> int:
    return locate_key(key, partitions).partition


def find_core(partition: int, partitions: int, cores: int) -> int:
    """Returns core 0 for `NO_PARTITION`."""
    return ((partition + 1) * cores - 1) // partitions if partition < partitions else 0


def _rank_topology(topology: Topology) -> tuple[int, int]:
    return topology.epoch, sum(member.is_alive for member in topology.members)


class Router:
    """The topology of a cluster, and the failures that this client has seen."""

    def __init__(self) -> None:
        self.topology: Topology | None = None
        # The members that are reported as down.
        self.suspects: list[str] = []
        self.probes: defaultdict[str, Probe] = defaultdict(Probe)
        self._is_alive: dict[str, bool] = {}
        self._backoff_until: dict[str, float] = {}
        # The members whose last failure was a broken connection, so that a new one may work.
        self._disconnected: set[str] = set()

    def set_topology(self, topology: Topology) -> None:
        self.topology = topology
        self._is_alive = {member.id: member.is_alive for member in topology.members}
        self._backoff_until = {node: self._backoff_until.get(node, 0) for node in self._is_alive}
        self._disconnected.intersection_update(self._is_alive)
        self.suspects = [member.id for member in topology.members if not member.is_alive]

    def is_of_minority(self) -> bool:
        """The node that reported the topology reaches at most half of the members."""
        return 2 * len(self.suspects) >= len(self._is_alive) > 0

    def is_worse_than(self, topology: Topology) -> bool:
        """The topology is newer, or from a node that reaches more members."""
        return self.topology is None or _rank_topology(self.topology) < _rank_topology(topology)

    def can_overrule(self, refused: Sequence[str]) -> bool:
        """A live node may serve: it only lost a connection, or the last refusal is a suspect's."""
        others = {node for node, is_alive in self._is_alive.items() if is_alive} - set(refused)
        return bool(others if refused[-1] in self.suspects else others & self._disconnected)

    def record_failure(self, node: str, now: float, *, has_lost_connection: bool = False) -> None:
        if has_lost_connection:
            self._disconnected.add(node)
        else:
            self._disconnected.discard(node)
        self._backoff_until[node] = now + _NODE_FAILURE_BACKOFF

    def is_usable(self, node: str, now: float) -> bool:
        return self._is_alive.get(node, False) and self._backoff_until[node] <= now

    def _is_reachable(self, node: str, now: float) -> bool:
        """Usable, or a suspect that responds to this client."""
        is_up = self._is_alive[node] or self.probes[node].has_responded(now)
        return is_up and self._backoff_until[node] <= now

    def is_degraded(self) -> bool:
        has_table = self.topology is not None and self.topology.preference_lists
        return not has_table or not all(self._is_alive.values())

    def has_alternative(self, target: Target, tried: Sequence[str], now: float) -> bool:
        untried = (node for node in self._is_alive if node not in tried)
        return target.core is None and any(self._is_reachable(node, now) for node in untried)

    def choose_node(self, target: Target, tried: Sequence[str], now: float) -> str | None:
        """Prefers untried replicas in their order, then other nodes; `None` means the contact.

        An unreachable node counts as tried twice. All clients start with the same replica, so that
        one replica issues the dots of a key.
        """
        if self.topology is None or target.core is not None:
            return None
        lists = self.topology.preference_lists
        index = (target.partition << 8 | target.leaf) >> (8 - self.topology.splits)
        replicas = lists[index] if index < len(lists) else ()
        for node in replicas:
            if node not in tried and self.is_usable(node, now):
                return node

        def rank_node(node: str) -> tuple[int, bool, int, int]:
            attempts = tried.count(node) + (0 if self._is_reachable(node, now) else 2)
            preference = replicas.index(node) if node in replicas else len(replicas)
            is_last_resort = self._is_reachable(node, now) and not self._is_alive[node]
            # The hash spreads the partitions of a failed node over the others.
            return attempts, is_last_resort, preference, hash((int(node, 16), target.partition))

        return min(self._is_alive, key=rank_node, default=None)
