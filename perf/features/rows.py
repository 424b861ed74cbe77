"""The rows of single requests: each command in RESP, and each operation in the other interfaces."""

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial

import via_binary
import via_cli
import via_http
import via_python
import via_resp
from commands import COMMANDS, Command, expand_template
from data import B_100, KB_1, KB_10, MB_1, Size, Slot
from operations import OPERATIONS, Operation, Request
from pipeline import Send, prepare_waves
from store import Store


class Security(Enum):
    NONE = auto()
    PASSWORD = auto()
    TLS = auto()


class Pace(Enum):
    """Valkey gets its requests at the same pace."""

    PIPELINED = auto()
    ONE_BY_ONE = auto()
    NEW_CONNECTIONS = auto()


@dataclass(frozen=True)
class Interface:
    name: str
    prepare: Callable[[Store, list[Request], int], AbstractContextManager[Send]]
    pace: Pace


INTERFACES = [
    Interface("binary", via_binary.prepare, Pace.PIPELINED),
    Interface("python", via_python.prepare, Pace.ONE_BY_ONE),
    Interface("http", via_http.prepare, Pace.PIPELINED),
    Interface("cli", via_cli.prepare, Pace.ONE_BY_ONE),
]
RAW_HTTP = Interface("http raw", partial(via_http.prepare, is_raw=True), Pace.PIPELINED)


@dataclass(frozen=True)
class Row:
    title: str
    command: Command
    size: Size
    pace: Pace = Pace.PIPELINED
    security: Security = Security.NONE
    # What Coronet gets in place of the command.
    native: tuple[Interface, Operation] | None = None

    @property
    def name(self) -> str:
        return f"{self.title}, {self.size.label}" if self.size.label else self.title

    @property
    def width(self) -> int:
        return self.size.width if self.pace is Pace.PIPELINED else 1

    @property
    def needs_context(self) -> bool:
        return self.native[1].needs_context if self.native else "$context" in self.command.template

    def prepare(self, store: Store, slots: list[Slot]) -> AbstractContextManager[Send]:
        if self.native and not store.is_valkey:
            interface, operation = self.native
            return interface.prepare(store, [operation.build(it) for it in slots], self.width)
        command = self.command
        template = (store.is_valkey and command.valkey_template) or command.template
        exchanges = [via_resp.build_exchange(expand_template(template, it), command.has_empty_reply) for it in slots]
        if self.pace is Pace.NEW_CONNECTIONS:
            return via_resp.prepare_visits(store, exchanges)
        return prepare_waves(partial(via_resp.connect, store), exchanges, self.width)


def list_operation_rows(interface: Interface, operation: Operation) -> Iterator[Row]:
    has_key_list = operation.name in ("read several keys", "list by prefix")
    sizes = [it for it in operation.command.sizes if it != MB_1 and (has_key_list or it.keys_per_request == 1)]
    # Only reads and writes get the sizes between the smallest and the largest.
    for size in sizes if operation.name in ("read", "write") else dict.fromkeys((sizes[0], sizes[-1])):
        title = f"{interface.name} {operation.name}"
        yield Row(title, operation.command, size, interface.pace, native=(interface, operation))


def list_rows() -> Iterator[Row]:
    for command in COMMANDS.values():
        yield from (Row(f"resp {command.name}", command, size) for size in command.sizes)
    for operation in OPERATIONS:
        for interface in INTERFACES + [RAW_HTTP] * (operation.name in ("read", "write")):
            yield from list_operation_rows(interface, operation)
    for steps, security in {"": Security.NONE, "AUTH + ": Security.PASSWORD, "TLS + AUTH + ": Security.TLS}.items():
        yield Row(f"resp connect + {steps}GET", COMMANDS["GET"], B_100, Pace.NEW_CONNECTIONS, security)
    for name in ("GET", "SET"):
        yield from (Row(f"resp {name} in TLS", COMMANDS[name], size, security=Security.TLS) for size in (KB_1, KB_10))
