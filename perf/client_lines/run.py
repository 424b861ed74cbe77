#!/usr/bin/env python3
"""Counts the lines of Coronet that a user of the Rust client compiles. Fails above 22,000.

    perf/client_lines/run.py [CLONE]

Asks Cargo for the crates that `coronet-net` needs with its default features, and follows their `mod` declarations.
Comments and empty lines count, modules of tests do not. Compiles nothing.
"""

import re
import subprocess
import sys
from pathlib import Path

MAX_LINES = 22_000
TEST_MODULE = re.compile(r"^#\[cfg\(test\)\]\n(?:#.*\n)*(?:pub\S* )?mod \w+(?:;| \{\n(?:.*\n)*?\})\n", re.MULTILINE)
DECLARATION = re.compile(r"^(?:pub\S* )?mod (\w+);", re.MULTILINE)


def count_lines(file: Path) -> int:
    """Includes the modules that the file declares."""
    code = TEST_MODULE.sub("", file.read_text())
    folder = file.parent if file.stem in ("lib", "mod") else file.with_suffix("")
    lines = code.count("\n")
    for name in DECLARATION.findall(code):
        single = folder / f"{name}.rs"
        lines += count_lines(single if single.exists() else folder / name / "mod.rs")
    return lines


def main() -> None:
    clone = Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).parents[2]
    command = ["cargo", "tree", "--locked", "--package=coronet-net", "--edges=no-dev", "--prefix=none"]
    tree = subprocess.run(command, cwd=clone, stdout=subprocess.PIPE, text=True, check=True).stdout
    crates = dict(re.findall(r"^(coronet\S*) \S+ \((.*?)\)", tree, re.MULTILINE))
    counts = {name: count_lines(Path(folder, "src/lib.rs")) for name, folder in sorted(crates.items())}
    total = sum(counts.values())
    for name, lines in (*counts.items(), ("total", total)):
        print(f"{name:<16}{lines:>7,}")
    if total > MAX_LINES:
        sys.exit(f"the limit is {MAX_LINES:,} lines: move what only nodes need to a crate above the client")


if __name__ == "__main__":
    main()
