#!/usr/bin/env python3
"""Replaces the result of a measurement, perf/results/NAME.md or the file in OUT.

    perf/record.py NAME TITLE COMMAND < TABLE

Shell scripts call it with their finished table; Python scripts use `record_output`.
"""

import contextlib
import io
import os
import pathlib
import shlex
import sys
from collections.abc import Iterator

import machine

RESULTS = pathlib.Path(__file__).resolve().parent / "results"


class Tee(io.StringIO):
    """Retains what it passes on to standard output."""

    def __init__(self) -> None:
        super().__init__()
        self._stdout = sys.stdout

    def write(self, text: str) -> int:
        self._stdout.write(text)
        self._stdout.flush()
        return super().write(text)


def find_result(name: str) -> pathlib.Path:
    return pathlib.Path(os.environ.get("OUT") or RESULTS / f"{name}.md").resolve()


def format_head(title: str, command: str) -> str:
    return f"# {title}\n\n- {machine.processor()}; {machine.build()}\n- `{command.strip()}`\n\n"


@contextlib.contextmanager
def record_output(name: str, title: str | None = None, command: str | None = None) -> Iterator[None]:
    """Stores what the block prints, unless it raises. Without a title, the block prints its own head."""
    # The block may change the working directory.
    path = find_result(name)
    head = format_head(title, command or shlex.join(sys.argv)) if title else ""
    with contextlib.redirect_stdout(Tee()) as output:
        yield
    path.write_text(head + output.getvalue())


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    find_result(sys.argv[1]).write_text(format_head(sys.argv[2], sys.argv[3]) + sys.stdin.read())
