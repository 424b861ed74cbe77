"""Client for the Coronet key-value store.

A client discovers the cluster through any of its nodes. It sends each request to a live replica of
the key, straight to the data core that owns it there, over one pipelined connection per core.
`AsyncClient` is for asyncio; `Client` has the same methods and blocks.

    with coronet.Client("10.0.0.1,10.0.0.2") as client:
        client.put("greeting", b"hello")
        assert client.get("greeting").value == b"hello"

Requests are retried, on another node if there is one. Writes carry an idempotency token, so readers
see a retried write once. After the last attempt, `CoronetError.possibly_applied` reports whether a
write may have been applied. The logger `coronet` reports failures of nodes, and retries.
"""

import logging

from ._native import Mutation, TlsFiles
from .async_client import AsyncClient
from .client import Client
from .errors import (
    AccessError,
    BusyError,
    ClientClosedError,
    ConditionFailedError,
    ConnectError,
    ConnectionLostError,
    CoronetError,
    ErrorCode,
    InvalidSizeError,
    NotEnoughReplicasError,
    ProtocolError,
    RequestTimeoutError,
    ServerError,
    SiblingsError,
    UnknownKeyspaceError,
)
from .options import ClientOptions, Condition, FeedStart, Quorum, RequestOptions, WriteOptions
from .responses import (
    Change,
    ChangeBatch,
    GetResponse,
    KeyspaceInfo,
    ListedKey,
    Member,
    MutateResponse,
    Page,
    PutResponse,
    ReplyFlags,
    ReplyInfo,
    Route,
    Sibling,
    Topology,
    TypedSibling,
    TypedValue,
)
from .salted import AsyncSaltedKey, SaltedKey

logging.getLogger(__name__).addHandler(logging.NullHandler())

__all__ = [
    "AccessError",
    "AsyncClient",
    "AsyncSaltedKey",
    "BusyError",
    "Change",
    "ChangeBatch",
    "Client",
    "ClientClosedError",
    "ClientOptions",
    "Condition",
    "ConditionFailedError",
    "ConnectError",
    "ConnectionLostError",
    "CoronetError",
    "ErrorCode",
    "FeedStart",
    "GetResponse",
    "InvalidSizeError",
    "KeyspaceInfo",
    "ListedKey",
    "Member",
    "MutateResponse",
    "Mutation",
    "NotEnoughReplicasError",
    "Page",
    "ProtocolError",
    "PutResponse",
    "Quorum",
    "ReplyFlags",
    "ReplyInfo",
    "RequestOptions",
    "RequestTimeoutError",
    "Route",
    "SaltedKey",
    "ServerError",
    "Sibling",
    "SiblingsError",
    "TlsFiles",
    "Topology",
    "TypedSibling",
    "TypedValue",
    "UnknownKeyspaceError",
    "WriteOptions",
]
