"""Decodes what nodes report of themselves (HELLO) and of their cluster (TOPOLOGY)."""

from dataclasses import dataclass
from functools import lru_cache
from struct import iter_unpack

from ..errors import ProtocolError
from ..responses import Member, Topology
from .frame import VERSION, Reply
from .reader import FieldReader
from .replies import check_status
from .requests import Limits

_TABLE_MAGIC_AND_VERSION = b"CRPT\x01"
# Lifetimes and conditions.
_REQUIRED_FEATURES = 6
_NO_NODE = 0xFFFF
_MAX_PARTITIONS = 1 << 15
_MAX_SPLITS = 8


@dataclass(frozen=True, slots=True)
class Layout:
    """A node's reply to HELLO."""

    core: int
    partitions: int
    epoch: int
    node: str
    incarnation: int
    features: int
    limits: Limits
    in_flight: int
    ports: list[int]
    clock_us: int

    def require_features(self) -> None:
        if self.features & _REQUIRED_FEATURES != _REQUIRED_FEATURES:
            raise ProtocolError("the node runs release 0.1.0: upgrade it")

    def choose_port(self, core: int, dialed: int) -> int:
        """Returns `dialed` if all cores share a port, so that port forwarding works."""
        has_own_port = len(set(self.ports)) > 1 and core < len(self.ports)
        return self.ports[core] if has_own_port else dialed


def decode_layout(reply: Reply) -> Layout:
    check_status(reply)
    reader = FieldReader(reply.bodies[-1])
    version, _reserved = reader.read_exactly(2)
    if version != VERSION:
        raise ProtocolError(f"node speaks version {version}, not {VERSION}: upgrade this client")
    layout = Layout(
        core=reader.read_int(2),
        partitions=reader.read_int(4),
        epoch=reader.read_int(8),
        node=reader.read_node_id(),
        incarnation=reader.read_int(8),
        features=reader.read_int(8),
        limits=Limits(*(reader.read_int(4) for _ in range(4))),
        in_flight=reader.read_int(4),
        ports=[reader.read_int(2) for _ in range(reader.read_int(2))],
        clock_us=reader.read_int(8),
    )
    cores = len(layout.ports)
    if layout.partitions.bit_count() != 1 or not 1 <= cores <= layout.partitions <= _MAX_PARTITIONS:
        raise ProtocolError(f"HELLO reply has {layout.partitions} partitions on {cores} cores")
    return layout


def decode_topology(reply: Reply) -> Topology | None:
    """Returns `None` for a standalone node."""
    check_status(reply)
    reader = FieldReader(reply.bodies[-1])
    replicas, is_standalone = reader.read_exactly(2)
    if is_standalone:
        return None
    members = tuple(
        Member(
            id=reader.read_node_id(),
            is_alive=bool(reader.read_int(1)),
            cores=reader.read_int(2),
            address=reader.read_text(),
            rack=reader.read_text(),
        )
        for _ in range(reader.read_int(2))
    )
    table = reader.read_bytes(4)
    epoch, splits, preference_lists = _decode_table(table, replicas) if table else (0, 0, ())
    return Topology(epoch, replicas, members, preference_lists, splits)


# Most refreshes receive the same table again.
@lru_cache(maxsize=4)
def _decode_table(table: bytes, replicas: int) -> tuple[int, int, tuple[tuple[str, ...], ...]]:
    """Returns epoch, splits and preference lists. Skips the table's checksum: the frame has one."""
    reader = FieldReader(table)
    if reader.read_exactly(len(_TABLE_MAGIC_AND_VERSION)) != _TABLE_MAGIC_AND_VERSION:
        raise ProtocolError("placement table has an unknown format: upgrade this client")
    partition_bits, list_length, splits = reader.read_exactly(3)
    partitions = 1 << partition_bits
    if partitions > _MAX_PARTITIONS or not list_length or splits > _MAX_SPLITS:
        raise ProtocolError(f"placement table has {partitions} lists of {list_length} nodes")
    epoch = reader.read_int(8)
    nodes = []
    for _ in range(reader.read_int(2)):
        nodes.append(reader.read_node_id())
        _weight = reader.read_int(4)
        _rack = reader.read_bytes(1)
    rows = iter_unpack(f"<{list_length}H", reader.read_exactly(2 * list_length * partitions))
    try:
        lists = tuple(
            tuple(nodes[index] for index in row[:replicas] if index != _NO_NODE) for row in rows
        )
    except IndexError:
        raise ProtocolError("placement table refers to a node that it does not list") from None
    return epoch, splits, lists
