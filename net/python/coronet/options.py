"""Keyword arguments of clients and requests. Durations are seconds, or a `timedelta`."""

from datetime import timedelta
from ssl import SSLContext
from typing import Literal, TypedDict

from ._native import TlsFiles

Condition = bytes | Literal["absent", "present"]
"""A context holds if the key has a value, and was not written since that response."""
FeedStart = bytes | Literal["now", "oldest"]
Quorum = int | Literal["one", "quorum", "all", "available"]


class ClientOptions(TypedDict, total=False):
    """Keyword arguments of `Client` and `AsyncClient`."""

    name: str
    """Shown to operators of the cluster; at most 255 bytes."""
    request_timeout: float | timedelta
    """Longest duration of a request, retries included. Default 10."""
    connect_timeout: float | timedelta
    """Longest time to open a connection, handshakes included. Default 5."""
    attempt_timeout: float | timedelta
    """Longest wait for one node while another could serve the request. Default 2.

    A write from 32 KiB on gets it once more for each 512 KiB or part of them, up to half of its
    whole timeout or of its time to live. A slow read asks a second node much earlier: after the p99
    of the recent reads, and at least 1/200 of this time.
    """
    stall_timeout: float | timedelta
    """A timeout closes the connection if it has owed a reply and been silent so long. Default 5."""
    topology_max_age: float | timedelta
    """A request that finds the topology older refreshes it in the background. Default 5."""
    max_retries: int
    """Per request; not counted while the cluster is busy. Default 8."""
    max_in_flight: int
    """Per connection; further requests wait. The node may grant fewer. Default 1024."""
    pinned: bool
    """Sends every request to the first node that responds, without failover."""
    tls: SSLContext | TlsFiles | None
    """Encrypts all connections. Of an `SSLContext`, only the loaded authorities count."""
    user: str | None
    password: str | bytes
    """Without `tls` it is sent only to loopback addresses."""


class RequestOptions(TypedDict, total=False):
    """Keyword arguments of requests. The keyspace and the cluster have the defaults."""

    r: Quorum | None
    """Replicas that must respond to a read."""
    w: Quorum | None
    """Replicas that must store a write before it is acknowledged."""
    quorum_mode: Literal["sloppy", "strict"] | None
    """Sloppy lets fallback replicas count; R + W > N then guarantees nothing."""
    durability: Literal["durable", "buffered"] | None
    """Whether replicas acknowledge a write after or before they sync it to disk."""
    min_racks: int
    """Fewest racks that acknowledgments must come from, up to 15."""
    last_write_wins: bool
    """A read returns only the latest sibling; a write replaces all siblings."""
    monotonic: bool
    """No later strict read with the same R misses what this read returns."""
    ttl: float | timedelta | None
    """Lifetime of the written value, from the attempt that is applied; `math.inf` for no end."""
    timeout: float | timedelta | None
    """Replaces the client's `request_timeout`."""
    max_retries: int | None
    """Replaces the client's limit, and also retries what every node has refused."""
    explain: bool
    """Fills `ReplyInfo.explanation` or `ServerError.explanation`."""


class WriteOptions(RequestOptions, total=False):
    """Keyword arguments of `put` and `delete`."""

    context: bytes
    """From an earlier response for the key; the write replaces exactly the siblings it covers."""
    token: bytes | Literal["auto"] | None
    """16 bytes, unique per write. With `None`, a write that may be applied is not retried."""
