#!/usr/bin/env python3
"""Overwrites a tree with the default sizes and its scale model once each, and compares their amplification.

    perf/large_tree/overwrite.py [DIR]

Writes perf/results/large_overwrite.md. Exits with 1 if the two differ by more than 15 %. DIR (target/release)
has coronetd and coronet. Environment variables: GB (20), PORT (16020), TMPDIR (needs twice that size).
"""

import json
import os
import pathlib
import re
import statistics
import sys
import time
from dataclasses import astuple, dataclass

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import Nodes, start_empty_nodes
from record import record_output

RECORD_BYTES = 24 + 1024
KEYS = int(float(os.environ.get("GB", "20")) * 1e9 / RECORD_BYTES)
SCALE = 512
# A small memtable is flushed at half of its limit.
MODEL = "--memtable 256KiB --compaction bounded(level1=1536KiB,table=128KiB)"
# Four memtables. Compactions catch up after each batch.
BATCH_WRITES = 440 * SCALE
MAX_DIFFERENCE = 0.15


@dataclass
class Amplification:
    # The WAL and the flush count as 1 each.
    write: float
    # The others are per byte of keys and values.
    kernel_write: float
    mean_space: float
    peak_space: float


def count_written_bytes(node: Nodes) -> int:
    text = pathlib.Path(f"/proc/{node.pids[0]}/io").read_text()
    return sum(map(int, re.findall(r"^write_bytes: (\d+)", text, re.MULTILINE)))


def read_settled_stats(node: Nodes) -> dict[str, int]:
    while (stats := json.loads(node.run_command("stats --json").stdout))["engine.compaction_debt_bytes"]:
        time.sleep(0.2)
    return dict(stats)


def measure_tree(build: pathlib.Path, scale: int) -> Amplification:
    keys, batch = KEYS // scale, BATCH_WRITES // scale
    load = f"--keys {keys} --connections 4 --depth 64 --durability buffered --timeout 100"
    with start_empty_nodes(build, 1, settings={"CORONET_MEMORY_BLOCK_CACHE": "1GiB"}) as node:
        if scale > 1:
            node.run_command(f"keyspace set default {MODEL}")
        node.run_bench(f"{load} --load-only")
        node.run_command("compact")
        samples, written = [read_settled_stats(node)], count_written_bytes(node)
        for seed in range(1, 1 + round(keys / batch)):
            report = json.loads(node.run_bench(f"{load} --read-percent 0 --requests {batch} --seed {seed}").stdout)
            if report["errors"]:
                sys.exit(f"requests have failed: {report['errors']}")
            samples.append(read_settled_stats(node))
        written = count_written_bytes(node) - written
    flushed, compacted = (
        samples[-1][name] - samples[0][name] for name in ("keyspace.0.flush_bytes", "keyspace.0.compaction_write_bytes")
    )
    spaces = [stats["keyspace.0.table_bytes"] / (keys * RECORD_BYTES) for stats in samples[1:]]
    kernel_write = written / (len(spaces) * batch * RECORD_BYTES)
    return Amplification(2 + compacted / flushed, kernel_write, statistics.mean(spaces), max(spaces))


def main(build: pathlib.Path) -> bool:
    print(f"{KEYS:,} uniform keys with 1 KiB are loaded, compacted and overwritten once, with buffered writes and")
    print("a pause for compactions after every four memtables. The first column counts the WAL and the flush as 1")
    print("each; the others are per byte of keys and values.\n")
    print(f"| tree | write amplification | by the kernel | space, mean | space, peak |\n{'|---' * 5}|")
    trees = []
    for name, scale in ((f"scale model, 1/{SCALE}", SCALE), (f"{KEYS * RECORD_BYTES / 1e9:.0f} GB", 1)):
        trees.append(measure_tree(build, scale))
        print(f"| {name} |", " | ".join(f"{figure:.2f}" for figure in astuple(trees[-1])), "|")
    model, real = trees
    ratios = (real.write / model.write, real.mean_space / model.mean_space)
    return all(abs(ratio - 1) <= MAX_DIFFERENCE for ratio in ratios)


if __name__ == "__main__":
    with record_output("large_overwrite", "A large tree and its scale model", "perf/large_tree/overwrite.py"):
        is_agreed = main(pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve())
    sys.exit(not is_agreed)
