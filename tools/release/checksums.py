#!/usr/bin/env python3
"""Keeps the samples of releases unedited, by a file SHA256SUMS in the directory of each.

    checksums.py check   fails if a sample was edited, removed, or added without a checksum
    checksums.py add     first appends the checksums of new files; it never changes a line
"""

import argparse
import hashlib
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RELEASES = ROOT / "server/tests/releases"
FIXED_BYTES = Path("server/tests/fixed_bytes/formats.txt")
SUMS = "SHA256SUMS"


def list_releases() -> list[Path]:
    releases = sorted(path for path in RELEASES.iterdir() if path.is_dir())
    if not releases:
        sys.exit(f"{RELEASES} has no release: restore it from git")
    return releases


def hash_files(release: Path) -> dict[str, str]:
    files = (path for path in sorted(release.rglob("*")) if path.is_file() and path != release / SUMS)
    return {str(path.relative_to(release)): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


def read_lines(path: Path) -> list[str]:
    return path.read_text().splitlines() if path.exists() else []


def read_sums(release: Path) -> dict[str, str]:
    return {name: digest for digest, name in (line.split("  ", 1) for line in read_lines(release / SUMS))}


def add_sums(release: Path) -> None:
    known = read_sums(release)
    with (release / SUMS).open("a") as sums:
        sums.writelines(f"{digest}  {name}\n" for name, digest in hash_files(release).items() if name not in known)


def find_edits(release: Path) -> list[str]:
    known, present = read_sums(release), hash_files(release)
    edits = [f"{name} was edited or removed: restore it" for name in known if present.get(name) != known[name]]
    edits += [f"{name} has no checksum: run tools/release/checksums.py add" for name in present if name not in known]
    lost = set(read_lines(release / FIXED_BYTES.name)) - set(read_lines(ROOT / FIXED_BYTES))
    edits += [f"line {line.split()[0]} of {FIXED_BYTES} was edited or removed: restore it" for line in sorted(lost)]
    return [f"{release.name}: {edit}" for edit in edits]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("action", choices=["check", "add"])
    if parser.parse_args().action == "add":
        for release in list_releases():
            add_sums(release)
    if edits := [edit for release in list_releases() for edit in find_edits(release)]:
        sys.exit("\n".join(edits))


if __name__ == "__main__":
    main()
