"""The frames of the binary protocol, as PROTOCOL.md defines them."""

import functools
import os
import struct
import time
from dataclasses import dataclass
from enum import IntEnum, IntFlag

from pipeline import Connection

VERSION = 1
NO_PARTITION = 0xFFFF
MORE = 1 << 1
CRC_POLYNOMIAL = 0x82F63B78
CRC_TABLE = [
    functools.reduce(lambda crc, _: crc >> 1 ^ CRC_POLYNOMIAL * (crc & 1), range(8), byte) for byte in range(256)
]


class Op(IntEnum):
    HELLO = 2
    PUT = 3
    GET = 4
    DELETE = 5
    MULTI_GET = 6
    LIST = 7
    MUTATE = 22


class Flag(IntFlag):
    NONE = 0
    TOKEN = 1 << 0
    FIRST_ATTEMPT = 1 << 3
    EXPIRY = 1 << 4
    LIFETIME = 1 << 7
    LINEARIZABLE = 1 << 10


@dataclass(frozen=True)
class Frame:
    request_id: int
    status: int
    has_more: bool
    body: bytes


def encode_string(text: str) -> bytes:
    return struct.pack("<I", len(text)) + text.encode("ascii")


def encode_list(texts: tuple[str, ...]) -> bytes:
    return struct.pack("<I", len(texts)) + b"".join(map(encode_string, texts))


def encode_frame(request_id: int, op: Op, body: bytes, flags: Flag = Flag.NONE) -> bytes:
    content = struct.pack("<BBHQIH14x", VERSION, op, flags, request_id, 0, NO_PARTITION) + body
    crc = 0xFFFFFFFF
    for byte in content:
        crc = CRC_TABLE[crc & 0xFF ^ byte] ^ crc >> 8
    return struct.pack("<II", len(content) + 4, crc ^ 0xFFFFFFFF) + content


def encode_write_fields(lifetime: int | str | None) -> tuple[Flag, bytes]:
    """Returns what the client libraries put before the body of a write. `lifetime` is in seconds, or "never"."""
    flags, fields = Flag.TOKEN | Flag.FIRST_ATTEMPT, os.urandom(16) + struct.pack("<Q", time.time_ns() // 1000)
    match lifetime:
        case None:
            return flags, fields
        case int():
            return flags | Flag.EXPIRY | Flag.LIFETIME, fields + struct.pack("<Q", lifetime * 1000)
        case str():
            return flags | Flag.EXPIRY, fields + struct.pack("<Q", 2**64 - 1)


def read_frame(connection: Connection) -> Frame:
    length, flags, request_id, status = struct.unpack("<I6xHQ8xH10x", connection.read_exactly(40))
    return Frame(request_id, status, bool(flags & MORE), connection.read_exactly(length - 36))
