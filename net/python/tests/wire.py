"""As much of PROTOCOL.md as a scripted node needs."""

from dataclasses import dataclass
from enum import IntEnum
from struct import pack

from xxhash import xxh3_64_intdigest as compute_xxh3


class Op(IntEnum):
    HELLO = 2
    PUT = 3
    GET = 4
    DELETE = 5
    MULTI_GET = 6
    ROUTE = 9
    TOPOLOGY = 10
    KEYSPACE = 11


@dataclass(frozen=True)
class Limits:
    max_frame: int
    max_reply: int
    max_key: int
    max_value: int


@dataclass
class RequestHeader:
    """The parser adds the other fields."""

    request_id: int
    deadline_us: int
    partition: int
    r: int
    w: int
    consistency: int


class FieldReader:
    def __init__(self, body):
        self._body = body
        self._offset = 0

    def read_exactly(self, length):
        self._offset += length
        return self._body[self._offset - length : self._offset]

    def read_int(self, width):
        return int.from_bytes(self.read_exactly(width), "little")

    def read_bytes(self, width):
        return self.read_exactly(self.read_int(width))


def seal_frame(content):
    checksum = 0xFFFFFFFF
    for byte in content:
        checksum ^= byte
        for _ in range(8):
            checksum = checksum >> 1 ^ (0x82F63B78 if checksum & 1 else 0)
    return pack("<II", len(content) + 4, checksum ^ 0xFFFFFFFF) + content


def find_partition(key, partitions):
    return compute_xxh3(key) * partitions >> 64


def find_core(partition, partitions, cores):
    return ((partition + 1) * cores - 1) // partitions
