"""Groups the keys of `multi_get` into requests for one core each."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from .frame import HEADER_BYTES
from .layout import Layout
from .routing import find_core, find_partition

_MAX_BATCH_KEYS = 4096
# Enough to amortize the cost of a request.
_MAX_BATCH_BYTES = 64 << 10
# Header, keyspace id and number of keys.
_EMPTY_BATCH_BYTES = HEADER_BYTES + 4 + 2


@dataclass(slots=True)
class KeyBatch:
    core: int
    keys: list[bytes] = field(default_factory=list)
    frame_bytes: int = _EMPTY_BATCH_BYTES


def split_by_core(keys: Iterable[bytes], layout: Layout) -> Iterator[KeyBatch]:
    """Each batch fits the node's `max_frame`, which has room for any single key."""
    max_bytes = min(_MAX_BATCH_BYTES, layout.limits.max_frame)
    batches = [KeyBatch(core) for core in range(len(layout.ports))]
    for key in keys:
        core = find_core(find_partition(key, layout.partitions), layout.partitions, len(batches))
        batch = batches[core]
        key_bytes = 4 + len(key)
        is_full = len(batch.keys) == _MAX_BATCH_KEYS or batch.frame_bytes + key_bytes > max_bytes
        if batch.keys and is_full:
            yield batch
            batch = batches[core] = KeyBatch(core)
        batch.keys.append(key)
        batch.frame_bytes += key_bytes
    yield from (batch for batch in batches if batch.keys)
