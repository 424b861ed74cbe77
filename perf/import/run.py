#!/usr/bin/env python3
"""Compares the rate of `coronet import` with that of `bench --load-only`. Exits with 1 below half."""

import argparse
import base64
import os
import pathlib
import statistics
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import start_empty_nodes


def write_files(scratch: str, keys: int, size: int) -> dict[str, str]:
    """Returns the command for each file. Keys and values are as long as those of `bench`."""
    with (
        open(f"{scratch}/text.jsonl", "w") as text,
        open(f"{scratch}/text.csv", "w") as csv,
        open(f"{scratch}/binary.jsonl", "w") as binary,
    ):
        csv.write("key,value\n")
        for number in range(keys):
            key = f"bench:{number:018}"
            value = base64.b64encode(os.urandom(size)).decode()
            text.write(f'{{"key":"{key}","value":"{value[:size]}"}}\n')
            csv.write(f"{key},{value[:size]}\n")
            binary.write(f'{{"key":"{key}","value":"{value}","encoding":"base64"}}\n')
        for file in (text, csv, binary):
            file.flush()
            os.fsync(file)
    return {name: f"import {scratch}/{name}" for name in sorted(os.listdir(scratch))}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", nargs="?", default="target/dist", type=pathlib.Path, help="has both programs")
    for flag, default in {"--keys": 300_000, "--value-size": 1024, "--nodes": 1, "--rounds": 3}.items():
        parser.add_argument(flag, type=int, default=default, help=f"default: {default}")
    args = parser.parse_args()
    commands = {"bench": f"bench --load-only --quiet --keys {args.keys} --value-size {args.value_size}"}
    rates: dict[str, list[float]] = {}
    with tempfile.TemporaryDirectory() as scratch:
        commands |= write_files(scratch, args.keys, args.value_size)
        for name, command in list(commands.items()) * args.rounds:
            with start_empty_nodes(args.build, args.nodes) as nodes:
                started = time.monotonic()
                nodes.run_command(command)
                rates.setdefault(name, []).append(args.keys / (time.monotonic() - started))
    medians = {name: statistics.median(rounds) for name, rounds in rates.items()}
    for name, rate in medians.items():
        spread = f"{min(rates[name]):,.0f} to {max(rates[name]):,.0f}"
        print(f"{name:12} {rate / medians['bench']:5.2f} {rate:9,.0f} keys/s ({spread})")
    return int(min(medians.values()) < medians["bench"] / 2)


if __name__ == "__main__":
    sys.exit(main())
