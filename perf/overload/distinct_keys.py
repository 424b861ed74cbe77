#!/usr/bin/env python3
"""Compares two builds by their transactions on 48 distinct keys of three nodes, in alternating turns.

    perf/overload/distinct_keys.py DIR EARLIER_DIR

Exits with 1 if the first is slower. Each directory has coronetd and coronet. Environment variable: PORT (16020).
Takes two minutes.
"""

import pathlib
import statistics
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from hot_keys import RESP_PORT, count_transactions
from local_nodes import PORT, start_empty_nodes

TURNS = 30


def main(build: pathlib.Path, earlier: pathlib.Path) -> bool:
    with (
        start_empty_nodes(build, 3, options=["--resp", str(RESP_PORT)]),
        start_empty_nodes(earlier, 3, port=str(int(PORT) + 100), options=["--resp", str(RESP_PORT + 100)]),
    ):
        time.sleep(5)  # for the raise of the cluster version
        turns = [[sum(count_transactions(48, str, first, 1)) for first in (0, 10)] for _ in range(TURNS)]
    low, median, high = statistics.quantiles(new / old for new, old in turns)
    print(f"rate as a multiple of the earlier build's: {median:.2f} (quartiles {low:.2f} to {high:.2f})")
    return median >= 1


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    sys.exit(not main(*(pathlib.Path(it).resolve() for it in sys.argv[1:])))
