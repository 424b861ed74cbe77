#!/usr/bin/env python3
"""Fails if the Rust API offers more than it should: check_api.py [SOURCE_DIR]

Lists the public API as record_rust.py does, and compares it with the listings of all releases. An
internal crate may add nothing. Client library and engine may, but no struct or enum that cannot grow.
"""

from __future__ import annotations

import re
import sys
from pathlib import Path

from record_rust import document_crates
from rust_api import list_api

OFFERED_CRATES = ("lsm", "net")
# A pattern with all fields of a struct, or all variants of an enum.
COMPLETE_PATTERN = re.compile(r"return; (?:let coronet_\S+ \{|use \S+ as Enum;)")


def is_refused(crate: str, line: str) -> bool:
    is_internal = crate not in OFFERED_CRATES or "coronet_net::peer" in line
    return is_internal or bool(COMPLETE_PATTERN.search(line))


def find_additions(source: Path) -> list[str]:
    additions = []
    for crate, listing in list_api(document_crates(source)).items():
        recorded = list(source.glob(f"server/tests/releases/*/programs/api/{crate}.rs"))
        if not recorded or not listing:
            sys.exit(f"the listing of {crate} is missing: record a release with record_rust.py")
        released = {line for path in recorded for line in path.read_text().splitlines()}
        additions += [line for line in listing.splitlines() if line not in released and is_refused(crate, line)]
    return additions


def main() -> None:
    source = Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).parents[2]
    if additions := find_additions(source.resolve()):
        print(*additions, sep="\n")
        sys.exit(
            f"a release would freeze these {len(additions)} lines of the API: make the items private or "
            "#[doc(hidden)], or a type of client or engine #[non_exhaustive]"
        )
    print("the API has no addition that a release would freeze by mistake")


if __name__ == "__main__":
    main()
