"""Decodes the value of a typed sibling."""

from ..errors import ProtocolError
from ..responses import TypedValue
from .reader import FieldReader

_MAP = 1
_SET = 2
_COUNTER = 3
_REGISTER = 4
_MAX_NESTED_MAPS = 9


def read_typed_value(reader: FieldReader, depth: int = 0) -> TypedValue:
    data_type = reader.read_int(1)
    if data_type == _MAP and depth < _MAX_NESTED_MAPS:
        count = reader.read_int(4)
        return {reader.read_bytes(4): read_typed_value(reader, depth + 1) for _ in range(count)}
    if data_type == _SET:
        return {reader.read_bytes(4) for _ in range(reader.read_int(4))}
    if data_type == _COUNTER:
        return int.from_bytes(reader.read_exactly(8), "little", signed=True)
    if data_type == _REGISTER:
        return reader.read_bytes(4)
    raise ProtocolError(f"data type {data_type} at depth {depth} is unknown: upgrade the client")
