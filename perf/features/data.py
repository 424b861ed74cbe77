"""The sizes of the rows, and what a key holds before its request."""

import base64
import random
import zlib
from dataclasses import dataclass
from enum import Enum, auto

# Longer than any run, so that no key expires.
LIFETIME_SECONDS = 86_400
# Text, so that JSON and the shell carry the same bytes as the other interfaces. LZ4 cannot compress it.
NOISE = base64.b64encode(random.Random(0).randbytes(3 << 19)).decode()
MEMBER_BYTES = 16


class Content(Enum):
    ABSENT = auto()
    VALUE = auto()
    EXPIRING_VALUE = auto()
    SIBLINGS = auto()
    COUNTER = auto()
    SET = auto()
    TWO_SETS = auto()
    HASH = auto()


@dataclass(frozen=True)
class Size:
    label: str
    # The requests of a wave, each for another key.
    width: int
    # The waves go round this many keys.
    key_count: int
    value_bytes: int = 100
    members: int = 0
    keys_per_request: int = 1


B_100 = Size("100 B", 128, 512)
KB_1 = Size("1 kB", 128, 512, 1000)
KB_10 = Size("10 kB", 128, 256, 10_000)
KB_100 = Size("100 kB", 16, 16, 100_000)
MB_1 = Size("1 MB", 4, 4, 1_000_000)
MEMBERS_10 = Size("10 members", 128, 256, MEMBER_BYTES, 10)
MEMBERS_100 = Size("100 members", 128, 128, MEMBER_BYTES, 100)
MEMBERS_1000 = Size("1,000 members", 16, 16, MEMBER_BYTES, 1000)
MEMBERS_10000 = Size("10,000 members", 4, 4, MEMBER_BYTES, 10_000)

UNSIZED = (Size("", 128, 512),)
VALUES = (B_100, KB_100)
MORE_VALUES = (B_100, KB_10, KB_100)
ALL_VALUES = (B_100, KB_1, KB_10, KB_100, MB_1)
MEMBERS = (MEMBERS_10, MEMBERS_10000)
ALL_MEMBERS = (MEMBERS_10, MEMBERS_100, MEMBERS_1000, MEMBERS_10000)
BATCHES = (Size("10 keys", 16, 32, keys_per_request=10), Size("100 keys", 16, 16, keys_per_request=100))
# A listing has several pages, so it cannot share a connection.
LISTINGS = (Size("10 keys", 1, 1, keys_per_request=10), Size("1,000 keys", 1, 1, keys_per_request=1000))


def draw_text(length: int, seed: str) -> str:
    start = zlib.crc32(seed.encode()) % (len(NOISE) - length)
    return NOISE[start : start + length]


def name_member(number: int) -> str:
    return f"member:{number}"


@dataclass(frozen=True)
class Slot:
    """The arguments of one request."""

    key: str
    size: Size
    # The earlier requests for this key.
    use: int
    # In base64url without padding; empty unless the request needs it.
    context: str = ""

    @property
    def keys(self) -> list[str]:
        """All begin with `key`, and no key of another slot does."""
        return [self.key, *(f"{self.key}{number}" for number in range(1, self.size.keys_per_request))]

    @property
    def other_key(self) -> str:
        return f"{self.key}other"

    @property
    def old_value(self) -> str:
        return draw_text(self.size.value_bytes, self.key)

    @property
    def new_value(self) -> str:
        return draw_text(self.size.value_bytes, f"{self.key}{self.use}")

    @property
    def old_member(self) -> str:
        """The step is prime, so the uses of a key visit each member once."""
        return name_member(self.use * 7919 % self.size.members)

    @property
    def new_member(self) -> str:
        return f"{self.old_member}+"


def list_filling_commands(content: Content, slot: Slot) -> list[list[str]]:
    """For siblings, the slot has the context of the absent key. Without one, as for Valkey, the key gets one value."""
    members = [name_member(number) for number in range(slot.size.members)]
    match content:
        case Content.ABSENT:
            return []
        case Content.SIBLINGS if slot.context:
            return [["CORONET.PUT", slot.key, it, "CONTEXT", slot.context] for it in (slot.old_value, slot.new_value)]
        case Content.VALUE | Content.SIBLINGS:
            return [["SET", key, draw_text(slot.size.value_bytes, key)] for key in slot.keys]
        case Content.EXPIRING_VALUE:
            return [["SET", slot.key, slot.old_value, "EX", str(LIFETIME_SECONDS)]]
        case Content.COUNTER:
            # Far from 0, so that no reply looks empty.
            return [["INCRBY", slot.key, "1000000"]]
        case Content.SET:
            return [["SADD", slot.key, *members]]
        case Content.TWO_SETS:
            return [["SADD", slot.key, *members], ["SADD", slot.other_key, *members[::2]]]
        case Content.HASH:
            return [["HSET", slot.key, *(it for name in members for it in (name, draw_text(MEMBER_BYTES, name)))]]
