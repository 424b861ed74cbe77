"""Reads the fields of a body, with bounds checks."""

from ..errors import ProtocolError


class FieldReader:
    """A `width` is the number of bytes of an integer, or of the length that precedes a field."""

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._offset = 0

    def has_more(self) -> bool:
        return self._offset < len(self._body)

    def read_exactly(self, length: int) -> bytes:
        start = self._offset
        self._offset += length
        if self._offset > len(self._body):
            raise ProtocolError(f"body has {len(self._body)} bytes, a field ends at {self._offset}")
        return self._body[start : self._offset]

    def read_int(self, width: int) -> int:
        return int.from_bytes(self.read_exactly(width), "little")

    def read_bytes(self, width: int) -> bytes:
        return self.read_exactly(self.read_int(width))

    def read_text(self) -> str:
        return self.read_bytes(2).decode(errors="replace")

    def read_node_id(self) -> str:
        return f"{self.read_int(16):032x}"
