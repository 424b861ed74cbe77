"""Addresses of nodes."""

import re
from collections.abc import Iterable
from typing import NamedTuple

_DEFAULT_PORT = 4720
_HOST_AND_PORT = re.compile(r"(\[[^\[\]]+\]|[^\[\]:]+)(?::([0-9]{1,5}))?")
_BARE_IPV6 = re.compile(r"([0-9a-fA-F]*:){2,}[^:]*")


class Address(NamedTuple):
    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_address(text: str) -> Address:
    """Accepts `host`, `host:port`, `[v6]`, `[v6]:port` and a bare `v6` address."""
    if _BARE_IPV6.fullmatch(text):
        return Address(text, _DEFAULT_PORT)
    if match := _HOST_AND_PORT.fullmatch(text):
        port = int(match[2] or _DEFAULT_PORT)
        if 1 <= port <= 0xFFFF:
            return Address(match[1].strip("[]"), port)
    raise ValueError(f"{text!r} is not an address: use host or host:port")


def parse_addresses(addresses: str | Iterable[str]) -> list[Address]:
    texts = addresses.split(",") if isinstance(addresses, str) else list(addresses)
    if not texts:
        raise ValueError("the list of addresses is empty: name at least one node")
    return [parse_address(text.strip()) for text in texts]
