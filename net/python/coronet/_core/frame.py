"""Frames: encodes requests, and cuts the received bytes into replies."""

from dataclasses import dataclass
from enum import IntEnum
from struct import Struct, pack, unpack_from
from typing import NamedTuple

from ..errors import ErrorCode, ProtocolError, create_server_error
from .crc32c import compute_crc32c

VERSION = 1
HEADER_BYTES = 40
NO_PARTITION = 0xFFFF
ANY_CORE = 0xFFFF
STATUS_NOT_FOUND = 1

_FLAG_TOKEN = 1 << 0
_FLAG_RETRY = 1 << 1
_FLAG_KEYSPACE = 1 << 2
_FLAG_FIRST_ATTEMPT = 1 << 3
_FLAG_EXPIRY = 1 << 4
_FLAG_EXPLAIN = 1 << 6
_FLAG_LIFETIME = 1 << 7
_FLAG_GIVEN_TOKEN = 1 << 8
_FLAG_LINEARIZABLE = 1 << 10
_REPLY_FLAG_MORE = 1 << 1
_REPLY_FLAG_EXPLANATION = 1 << 7
_REPLY_FLAG = 1 << 15

# Length and checksum precede the header fields, which have one layout in both directions.
_PREFIX_BYTES = 8
_HEADER_FIELDS = Struct("<BBHQIHBBHHQ")
_MAX_HELLO_REPLY_BYTES = 1 << 20
# One frame per key of the largest MULTI_GET, and an empty last one.
_MAX_FRAMES_PER_REPLY = 4097
_TLS_ALERT = bytes([21, 3, 3, 0, 2])


class Op(IntEnum):
    PING = 1
    HELLO = 2
    PUT = 3
    GET = 4
    DELETE = 5
    MULTI_GET = 6
    LIST = 7
    STATS = 8
    ROUTE = 9
    TOPOLOGY = 10
    KEYSPACE = 11
    WATCH = 20
    MUTATE = 22


class Request(NamedTuple):
    op: Op
    body: bytes = b""
    is_linearizable: bool = False


@dataclass(slots=True)
class RequestHeader:
    request_id: int
    deadline_us: int = 0
    partition: int = NO_PARTITION
    r: int = 0
    w: int = 0
    consistency: int = 0
    epoch: int = 0
    is_retry: bool = False
    explain: bool = False
    token: bytes | None = None
    first_attempt_us: int | None = None
    expiry_ms: int | None = None
    keyspace: int = 0
    is_lifetime: bool = False
    """`expiry_ms` counts from now instead of from 1970."""
    is_given_token: bool = False


def encode_request(request: Request, header: RequestHeader) -> bytes:
    flags = (_FLAG_RETRY if header.is_retry else 0) | (_FLAG_EXPLAIN if header.explain else 0)
    if request.is_linearizable:
        flags |= _FLAG_LINEARIZABLE
    flagged_fields = b""
    if header.token is not None:
        flags |= _FLAG_TOKEN | (_FLAG_GIVEN_TOKEN if header.is_given_token else 0)
        flagged_fields += header.token
    if header.first_attempt_us is not None:
        flags |= _FLAG_FIRST_ATTEMPT
        flagged_fields += pack("<Q", header.first_attempt_us)
    if header.expiry_ms is not None:
        flags |= _FLAG_EXPIRY | (_FLAG_LIFETIME if header.is_lifetime else 0)
        flagged_fields += pack("<Q", header.expiry_ms)
    if header.keyspace:
        flags |= _FLAG_KEYSPACE
        flagged_fields += pack("<I", header.keyspace)
    fields = _HEADER_FIELDS.pack(
        VERSION,
        request.op,
        flags,
        header.request_id,
        header.deadline_us,
        header.partition,
        header.r,
        header.w,
        header.consistency,
        0,
        header.epoch,
    )
    return seal_frame(fields + flagged_fields + request.body)


def seal_frame(content: bytes) -> bytes:
    """Prepends length and checksum."""
    return pack("<II", len(content) + 4, compute_crc32c(content)) + content


class ReplyHeader(NamedTuple):
    version: int
    op: int
    flags: int
    request_id: int
    server_us: int
    partition: int
    acks: int
    racks: int
    status: int
    owner: int
    epoch: int


@dataclass(slots=True)
class Reply:
    """All frames that answer one request, with the header of the last."""

    header: ReplyHeader
    bodies: list[bytes]
    explanation: bytes | None = None
    node: str = ""

    def is_dismissal(self) -> bool:
        """The last frame of a node that stops. It answers all requests that have no reply."""
        return self.header.request_id == 0 and self.header.status == ErrorCode.SHUTTING_DOWN


class ReplyReader:
    """The input of one connection. After an error the next frame cannot be found."""

    def __init__(self) -> None:
        self.max_reply = _MAX_HELLO_REPLY_BYTES
        self._input = bytearray()
        self._expected: dict[int, Reply | None] = {}
        self._has_read_frame = False

    def expect_reply(self, request_id: int) -> None:
        """Frames with other ids are dropped, except for a dismissal."""
        self._expected[request_id] = None

    def append_input(self, data: bytes) -> None:
        self._input += data

    def take_reply(self) -> Reply | None:
        """Returns the next reply whose last frame has arrived."""
        while content := self._take_frame():
            header = ReplyHeader._make(_HEADER_FIELDS.unpack_from(content))
            if header.version != VERSION or not header.flags & _REPLY_FLAG:
                raise ProtocolError(f"frame is not a reply of protocol version {VERSION}")
            if header.request_id not in self._expected:
                reply = Reply(header, [content[_HEADER_FIELDS.size :]])
                if reply.is_dismissal():
                    return reply
                continue
            reply = self._expected.pop(header.request_id) or Reply(header, [])
            reply.header = header
            has_more = header.flags & _REPLY_FLAG_MORE
            if has_more and header.flags & _REPLY_FLAG_EXPLANATION:
                reply.explanation = content[_HEADER_FIELDS.size :]
            else:
                reply.bodies.append(content[_HEADER_FIELDS.size :])
            if not has_more:
                return reply
            if len(reply.bodies) >= _MAX_FRAMES_PER_REPLY:
                raise ProtocolError(f"reply has more than {_MAX_FRAMES_PER_REPLY} frames")
            self._expected[header.request_id] = reply
        return None

    def _take_frame(self) -> bytes | None:
        if not self._has_read_frame:
            self._reject_other_protocols()
        if len(self._input) < _PREFIX_BYTES:
            return None
        length, checksum = unpack_from("<II", self._input)
        end = length + 4
        if not HEADER_BYTES <= end <= self.max_reply:
            raise ProtocolError(
                f"frame has {end} bytes, allowed are {HEADER_BYTES} to {self.max_reply}"
            )
        if len(self._input) < end:
            return None
        content = bytes(self._input[_PREFIX_BYTES:end])
        del self._input[:end]
        if compute_crc32c(content) != checksum:
            raise ProtocolError("frame has a wrong checksum")
        self._has_read_frame = True
        return content

    def _reject_other_protocols(self) -> None:
        if self._input.startswith(_TLS_ALERT):
            raise create_server_error(ErrorCode.UNAUTHENTICATED, "this port requires TLS: set tls")
        if self._input.startswith((b"HTTP", b"-ERR")):
            raise ProtocolError(
                "this port speaks HTTP or RESP: use the client port, 4720 by default"
            )
