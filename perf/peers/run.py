#!/usr/bin/env python3
"""Measures Coronet and other stores with the same generator; writes perf/results/peers.md and peers.svg.

    perf/peers/run.py [DIR] [--part disk|one|three]

DIR (target/release) has coronetd and coronet. The peers are installed into target/peers by micromamba; Cassandra also
needs mvn, Java 17 and 9 GiB of memory. Takes 20 to 30 minutes. With --part it only prints. A failed request or a miss
ends the run with exit code 1.

Environment variables: ROUNDS (3), CACHE_MIB (6; `disk` has 20 times as much data), JIT_SECONDS (150; most additional
warm-up of Cassandra per kind of request), SCRATCH (/var/tmp; a directory on the disk to measure), SERVER_CPU (0),
LOAD_CPU (1), PORT (17000; up to PORT + 22 are used).
"""

import argparse
import os
import signal
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
import cached
import servers
import sustained
from record import find_result, record_output
from report import Part, draw_chart, format_comparisons

ROUNDS = int(os.environ.get("ROUNDS", 3))
PARTS = {"disk": sustained.compare, "one": cached.compare_one_node, "three": cached.compare_three_nodes}


def check_requirements(build: Path) -> None:
    for program in ("coronetd", "coronet"):
        if not (build / program).exists():
            sys.exit(f"{build / program} is missing: run `cargo build --release --bin coronetd --bin coronet`")
    if len({int(servers.SERVER_CPU), int(servers.LOAD_CPU)} & os.sched_getaffinity(0)) < 2:
        sys.exit("the server and the generator need a CPU each: set SERVER_CPU and LOAD_CPU")


def print_report(parts: list[Part]) -> None:
    print(format_comparisons([comparison for part in parts for comparison in part.comparisons]))
    print(f"\nMedians of {ROUNDS} turns, and in brackets the least and the most.\n\n## Method\n")
    print(f"- All nodes of a store share CPU {servers.SERVER_CPU}, and the generator has CPU {servers.LOAD_CPU}.")
    print("- CPU time is that of the processes, so it excludes the kernel's writeback of buffered writes.")
    for part in parts:
        print(*(f"- {fact}" for fact in part.facts), sep="\n")


def main(build: Path, only: str | None) -> None:
    check_requirements(build)
    if only:
        print_report([PARTS[only](build, ROUNDS)])
        return
    parts = [compare(build, ROUNDS) for compare in PARTS.values()]
    with record_output("peers", "Beside other stores", "perf/peers/run.py"):
        print_report(parts)
    # An unsettled JIT would flatter Coronet.
    chart = draw_chart([it for part in parts for it in part.comparisons if it.theirs.has_jit_settled])
    find_result("peers").with_suffix(".svg").write_text(chart)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("build", type=Path, nargs="?", default=Path("target/release"))
    parser.add_argument("--part", choices=PARTS)
    args = parser.parse_args()
    # An exception, unlike the default action, stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    main(args.build.resolve(), args.part)
