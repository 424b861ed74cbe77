"""Defaults and checks of the keyword arguments that `coronet.options` documents."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from ssl import SSLContext
from typing import Any, Literal

from ..options import Quorum
from ..tls import TlsFiles

TOKEN_BYTES = 16
_MAX_QUORUM = 252
_MAX_RACKS = 15
_QUORUMS = {None: 0, "one": 1, "available": 253, "quorum": 254, "all": 255}
_DURABILITIES = {None: 0, "durable": 1, "buffered": 2}
_QUORUM_MODES = {None: 0, "sloppy": 1, "strict": 2}


@dataclass(frozen=True, slots=True)
class ClientSettings:
    name: str = "coronet-python"
    request_timeout: float = 10
    connect_timeout: float = 5
    attempt_timeout: float = 2
    stall_timeout: float = 5
    topology_max_age: float = 5
    max_retries: int = 8
    max_in_flight: int = 1024
    pinned: bool = False
    tls: SSLContext | TlsFiles | None = None
    user: str | None = None
    password: str | bytes = field(default=b"", repr=False)

    def __post_init__(self) -> None:
        if self.password and self.user is None:
            raise ValueError("a password needs a user: set user")


@dataclass(slots=True)
class RequestSettings:
    r: Quorum | None = None
    w: Quorum | None = None
    quorum_mode: str | None = None
    durability: str | None = None
    min_racks: int = 0
    last_write_wins: bool = False
    monotonic: bool = False
    ttl: float | None = None
    timeout: float | None = None
    max_retries: int | None = None
    explain: bool = False
    context: bytes = b""
    token: bytes | Literal["auto"] | None = "auto"

    def __post_init__(self) -> None:
        if self.durability not in _DURABILITIES:
            raise ValueError(f"durability {self.durability!r} is unknown: use durable or buffered")
        if self.quorum_mode not in _QUORUM_MODES:
            raise ValueError(f"quorum_mode {self.quorum_mode!r} is unknown: use sloppy or strict")
        if not 0 <= self.min_racks <= _MAX_RACKS:
            raise ValueError(f"min_racks {self.min_racks} is out of range: use 0 to {_MAX_RACKS}")
        if self.ttl is not None and not self.ttl > 0:
            raise ValueError(f"ttl {self.ttl} is out of range: use more than 0 seconds, or None")
        is_given = isinstance(self.token, bytes) and len(self.token) == TOKEN_BYTES
        if not is_given and self.token not in ("auto", None):
            raise ValueError(f"token {self.token!r} is invalid: use {TOKEN_BYTES} bytes or None")

    def encode_consistency(self) -> int:
        return (
            _DURABILITIES[self.durability]
            | _QUORUM_MODES[self.quorum_mode] << 2
            | self.last_write_wins << 4
            | self.monotonic << 5
            | self.min_racks << 8
        )


def convert_durations(options: Mapping[str, object]) -> dict[str, Any]:
    return {
        name: value.total_seconds() if isinstance(value, timedelta) else value
        for name, value in options.items()
    }


def parse_options(options: Mapping[str, object]) -> RequestSettings:
    return RequestSettings(**convert_durations(options)) if options else RequestSettings()


def encode_quorum(quorum: Quorum | None) -> int:
    if isinstance(quorum, int):
        if 1 <= quorum <= _MAX_QUORUM:
            return quorum
    elif quorum in _QUORUMS:
        return _QUORUMS[quorum]
    raise ValueError(
        f"quorum {quorum!r} is invalid: use 1 to {_MAX_QUORUM}, one, quorum, all or available"
    )
