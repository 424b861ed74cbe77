"""Operations on counters, sets, registers and maps. DATA_TYPES.md says how they merge."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from struct import pack
from typing import Self

from ._core.requests import encode_field

_MAX_OPERAND_BYTES = 1 << 20


class _MutationOp(IntEnum):
    INCREMENT = 1
    ADD = 2
    REMOVE = 3
    ASSIGN = 4
    ASSIGN_FIELDS = 5
    REMOVE_FIELDS = 6
    TOUCH = 7


@dataclass(frozen=True, slots=True)
class Mutation:
    """The argument of `mutate`, such as `Mutation.increment(2).at("items", "eggs")`."""

    _op: _MutationOp
    _operand: bytes = b""
    _path: tuple[bytes | str, ...] = ()

    @classmethod
    def increment(cls, amount: int = 1) -> Self:
        """The result is the new count."""
        if not -(2**63) <= amount < 2**63:
            raise ValueError(f"amount {amount} is out of range: use a signed 64-bit integer")
        return cls(_MutationOp.INCREMENT, pack("<q", amount))

    @classmethod
    def add_members(cls, *members: bytes | str) -> Self:
        """The result is the number of members that are new to the set."""
        return cls(_MutationOp.ADD, _encode_list(members))

    @classmethod
    def remove_members(cls, *members: bytes | str) -> Self:
        """The result is the number of members that have left the set."""
        return cls(_MutationOp.REMOVE, _encode_list(members))

    @classmethod
    def assign(cls, value: bytes | str) -> Self:
        """The result is 1 if the register is new."""
        return cls(_MutationOp.ASSIGN, _encode_bytes(value))

    @classmethod
    def assign_fields(cls, fields: Mapping[str, bytes | str] | Mapping[bytes, bytes | str]) -> Self:
        """Assigns registers in a map. The result is the number of new ones."""
        pairs = (_encode_bytes(name) + _encode_bytes(value) for name, value in fields.items())
        return cls(_MutationOp.ASSIGN_FIELDS, pack("<I", len(fields)) + b"".join(pairs))

    @classmethod
    def remove_fields(cls, *names: bytes | str) -> Self:
        """The result is the number of fields that have left the map."""
        return cls(_MutationOp.REMOVE_FIELDS, _encode_list(names))

    @classmethod
    def touch(cls) -> Self:
        """Changes only the expiry, by the option `ttl`. The result is 1 if the key has a value."""
        return cls(_MutationOp.TOUCH)

    def at(self, *path: bytes | str) -> Self:
        """Returns the same operation on a field of nested maps, outermost first."""
        return replace(self, _path=path)

    def encode(self) -> bytes:
        return _encode_list(self._path) + pack("<B", self._op) + self._operand


def _encode_bytes(data: bytes | str) -> bytes:
    encoded = encode_field("operand", data, 0, _MAX_OPERAND_BYTES)
    return pack("<I", len(encoded)) + encoded


def _encode_list(items: Sequence[bytes | str]) -> bytes:
    return pack("<I", len(items)) + b"".join(map(_encode_bytes, items))
