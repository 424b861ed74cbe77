"""Errors of requests."""

from enum import IntEnum
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from .responses import GetResponse


class ErrorCode(IntEnum):
    """Why a node did not execute a request; see "Status and errors" in PROTOCOL.md."""

    BAD_FRAME = 0x2001
    UNSUPPORTED_VERSION = 0x2002
    UNKNOWN_OP = 0x2003
    HELLO_REQUIRED = 0x2004
    FRAME_TOO_LARGE = 0x2005
    KEY_TOO_LARGE = 0x2006
    VALUE_TOO_LARGE = 0x2007
    INVALID_ARGUMENT = 0x2008
    UNSUPPORTED = 0x2009
    BAD_CONTEXT = 0x200A
    BAD_CURSOR = 0x200B
    BUSY = 0x600C
    TOO_MANY_IN_FLIGHT = 0x600D
    DEADLINE_EXCEEDED = 0x600E
    SHUTTING_DOWN = 0x600F
    DISK_FULL = 0x2010
    IN_DOUBT = 0xA011
    CORRUPTION = 0x2012
    INTERNAL = 0xA013
    NOT_ENOUGH_REPLICAS = 0x6014
    UNKNOWN_KEYSPACE = 0x6015
    TOO_OLD = 0xA016
    CHANGED = 0x2017
    WRONG_TYPE = 0x2018
    POSITION_TOO_OLD = 0x201A
    NO_FEED = 0x201B
    UNAUTHENTICATED = 0x201E
    DENIED = 0x201F


class CoronetError(Exception):
    """Why a request failed, after all retries."""

    possibly_applied: bool = False
    """The write may have been applied, or may still be. Repeat it only with the same token."""
    is_retryable: bool = False
    """The same request may succeed later; `possibly_applied` says whether repeating it is safe."""
    code: int | None = None
    """The status that a node replied with: an `ErrorCode`, or a number of a later version."""

    def __str__(self) -> str:
        doubt = "; the write may have been applied" if self.possibly_applied else ""
        return super().__str__() + doubt


class ConnectError(CoronetError):
    """No connection could be opened."""

    is_retryable = True


class ConnectionLostError(CoronetError):
    """The connection closed before the reply arrived."""

    is_retryable = True


class RequestTimeoutError(CoronetError):
    """No reply arrived before the deadline."""

    is_retryable = True


class ClientClosedError(CoronetError):
    """The client was closed, or belongs to another process or event loop."""


class InvalidSizeError(CoronetError, ValueError):
    """A part of the request is outside the node's limits; nothing was sent."""


class ConditionFailedError(CoronetError):
    """The condition of a write is false; no attempt of it was applied."""

    current: "GetResponse"
    """The state of the key on which the condition was tested."""


class SiblingsError(CoronetError):
    """A read has found values that differ, and the program has asked for the only one."""


class ProtocolError(CoronetError):
    """The node violated the protocol."""


class ServerError(CoronetError):
    """The node replied with an error."""

    code: int
    explanation: dict[str, Any] | None = None
    """How the last attempt was served, if the request set `explain`."""


class BusyError(ServerError):
    """The cluster is overloaded."""


class NotEnoughReplicasError(ServerError):
    """Too few replicas are reachable for the quorum."""


class UnknownKeyspaceError(ServerError):
    """No contacted node serves the keyspace."""


class AccessError(ServerError):
    """The login is missing or wrong, or the user lacks the right."""
