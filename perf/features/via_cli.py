"""Requests as lines of `coronet shell`, which exits at the first one that fails."""

import contextlib
from collections.abc import Iterator

from operations import Get, GetMany, List, Mutate, Request, Touch, Write
from pipeline import Send
from store import Store, expect


def format_write(request: Write) -> str:
    words = [f"delete {request.key}" if request.value is None else f"put {request.key} {request.value}"]
    if request.condition == "unchanged":
        words.append(f"--if-unchanged={request.context}")
    elif request.condition:
        words.append(f"--if-{request.condition}")
    elif request.context:
        words.append(f"--context={request.context}")
    if request.lifetime:
        words.append(f"--ttl {request.lifetime}")
    return " ".join(words)


def format_line(request: Request) -> str:
    match request:
        case Get(key, is_linearizable, _, shows_metadata):
            return f"get {key}{' --linearizable' * is_linearizable}{' --json' * shows_metadata}"
        case GetMany(keys):
            return f"mget {' '.join(keys)}"
        case Write():
            return format_write(request)
        case Touch(key, lifetime):
            return f"mutate {key} touch --ttl {lifetime}"
        case Mutate(key, action, operand, path):
            return f"mutate {key} {action.replace('_', '-')} {operand}" + "".join(f" --at {it}" for it in path)
        case List(prefix):
            return f"ls {prefix}"


@contextlib.contextmanager
def prepare(store: Store, requests: list[Request], _width: int) -> Iterator[Send]:
    script = "".join(f"{format_line(it)}\n" for it in requests)
    listed = sum(it.count for it in requests if isinstance(it, List))

    def send() -> None:
        output = store.run_tool("shell", script=script)
        expect(not listed or output.count("\n") == listed, output)

    yield send
