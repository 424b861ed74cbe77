"""Reads the code blocks of a page of the manual, and the output that it shows."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

BLOCK = re.compile(r"^```(?P<language>\w*)\n(?P<code>.*?)^```|(?<=\n\n)(?: {4}[^\n]*\n+)+", re.M | re.S)
COMMAND = re.compile(r"(\$|cargo|coronet|curl|echo) ")
LANGUAGES = ("rust", "python")


@dataclass
class Example:
    """A block of Rust or Python, or one line of shell."""

    page: str
    line: int
    language: str
    code: str
    output: list[str] = field(default_factory=list)
    """Lines that the code must print, one after the other. `…` stands for any text."""

    def __str__(self) -> str:
        return f"{self.page}:{self.line}"

    def is_shown_in(self, printed: str) -> bool:
        pattern = "\n".join(".*".join(map(re.escape, line.split("…"))) for line in self.output)
        # Microseconds since 1970.
        pattern = re.sub(r"\d{16}", lambda _: r"\d{16}", pattern)
        return not self.output or bool(re.search(f"^{pattern}$", re.sub(r"\n+", "\n", printed), re.M))


def read_shell(page: str, first_line: int, block: str) -> list[Example]:
    """A line that is no command is output of the one before. So is the number in `echo $?  # 3: no value`."""
    examples: list[Example] = []
    for number, line in enumerate(map(str.strip, block.splitlines()), first_line):
        if COMMAND.match(line) or not examples:
            shown = re.findall(r"echo \$\? +# (\d+)", line)
            examples.append(Example(page, number, "shell", line.removeprefix("$ "), shown))
        elif line:
            examples[-1].output.append(line)
    return examples


def read_examples(page: Path) -> Iterator[Example]:
    """The comment after a `print` is its output, up to a semicolon."""
    text = page.read_text()
    for block in BLOCK.finditer(text):
        line = text.count("\n", 0, block.start()) + 1
        if block["language"] is None:
            yield from read_shell(page.name, line, block[0])
        elif block["language"] in LANGUAGES:
            shown = re.findall(r"\bprint(?:ln!)?\(.*\);? +(?:#|//) ([^;\n]*)", block["code"])
            yield Example(page.name, line, block["language"], block["code"], shown)
        else:
            raise ValueError(f"{page.name}:{line}: cannot run this block: mark it as one of {LANGUAGES}, or indent it")
