"""Requests in the Redis protocol."""

import contextlib
from collections.abc import Iterator, Sequence
from functools import partial

from pipeline import Connection, Exchange, Send, prepare_waves
from store import RowError, Store, expect

type Words = Sequence[str]
type Reply = bytes | int | list[Reply] | None


def encode(words: Words) -> bytes:
    """All words are ASCII."""
    return (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode("ascii")


def read_reply(connection: Connection) -> Reply:
    line = connection.read_line()
    match line[:1]:
        case b"$" | b"*" if line[1:] == b"-1":
            return None
        case b"$":
            return connection.read_exactly(int(line[1:]) + 2)[:-2]
        case b"*":
            return [read_reply(connection) for _ in range(int(line[1:]))]
        case b":":
            return int(line[1:])
        case b"+":
            return line[1:]
    raise RowError(line[:200].decode(errors="replace"))


def call(connection: Connection, *words: str) -> Reply:
    connection.send(encode(words))
    return read_reply(connection)


def connect(store: Store) -> Connection:
    with contextlib.ExitStack() as stack:
        connection = stack.enter_context(Connection(store, "resp"))
        if store.password:
            call(connection, "AUTH", store.password)
        stack.pop_all()
    return connection


def call_once(store: Store, *words: str) -> Reply:
    with connect(store) as connection:
        return call(connection, *words)


def build_exchange(commands: Sequence[Words], has_empty_reply: bool = False) -> Exchange:
    def check_reply(connection: Connection) -> None:
        *_, last = (read_reply(connection) for _ in commands)
        expect((last in (None, 0, []) or (isinstance(last, list) and not any(last))) == has_empty_reply, last)

    return Exchange(b"".join(map(encode, commands)), check_reply)


def send_all(store: Store, commands: Sequence[Words], width: int) -> None:
    with prepare_waves(partial(connect, store), [build_exchange([it]) for it in commands], width) as send:
        send()


@contextlib.contextmanager
def prepare_visits(store: Store, exchanges: Sequence[Exchange]) -> Iterator[Send]:
    """Each request opens and closes a connection."""

    def send() -> None:
        for exchange in exchanges:
            with connect(store) as connection:
                connection.send(exchange.request)
                exchange.check_reply(connection)

    yield send
