#!/usr/bin/env python3
"""Compares the CPU time of `backup create` of two builds. Exits with 1 if NEW takes a tenth more."""

import argparse
import pathlib
import resource
import shutil
import statistics
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import start_empty_nodes

MAX_RATIO = 1.1


def measure_seconds(command: list[str]) -> float:
    """User and system time of one command."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=pathlib.Path, help="has a coronet")
    parser.add_argument("new", type=pathlib.Path, help="has both programs; its node serves both builds")
    for flag, default in {"--keys": 300_000, "--value-size": 1000, "--rounds": 7}.items():
        parser.add_argument(flag, type=int, default=default, help=f"default: {default}")
    args = parser.parse_args()
    builds = [("old", args.old), ("new", args.new)]
    kinds = ["full", "incremental"]
    seconds: dict[tuple[str, str], list[float]] = {}
    with tempfile.TemporaryDirectory() as scratch, start_empty_nodes(args.new, 1) as nodes:
        nodes.run_command(f"bench --load-only --quiet --keys {args.keys} --value-size {args.value_size}")
        nodes.run_command("compact")
        repository = f"{scratch}/repository"
        for _ in range(args.rounds):
            builds.reverse()
            for name, build in builds:
                create = [f"{build}/coronet", "--addr", f"127.0.0.1:{nodes.port}", "backup", "create", "--rate", "0"]
                for kind in kinds:
                    seconds.setdefault((name, kind), []).append(measure_seconds([*create, repository, kind]))
                shutil.rmtree(repository)
    ratios = []
    for kind in kinds:
        old, new = (statistics.median(seconds[name, kind]) for name in ("old", "new"))
        ratios.append(new / old)
        print(f"{kind:12} {new / old:5.2f}  old {old:.3f} s, new {new:.3f} s")
    return int(max(ratios) > MAX_RATIO)


if __name__ == "__main__":
    sys.exit(main())
