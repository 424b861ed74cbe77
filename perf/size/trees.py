"""Shape and cost of one core's tree under saturating writes of new keys, at the default partitions.

TREE_GB is the small size (4), TREE_VALUE_BYTES the size of a value (1024), and SCRATCH a directory
on the disk to measure (/var/tmp). Each policy fills one node to the small size and on to ten times
that size; the figures of the large size cover the second part. The disk needs the large size and
6 GB. A size that does not fit is reported as NaN.
"""

import contextlib
import json
import math
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from local_nodes import Nodes, start_empty_nodes

SMALL_GB = float(os.environ.get("TREE_GB", "4"))
VALUE_BYTES = int(os.environ.get("TREE_VALUE_BYTES", "1024"))
SCRATCH = os.environ.get("SCRATCH", "/var/tmp")
# Key and causal metadata of an entry.
OVERHEAD_BYTES = 90
MIN_FREE_BYTES = 2 << 30
SAMPLE_SECONDS = 0.1
LEVELS = 7
COSTS = (
    "most runs in level 0",
    "most runs in all levels",
    "write amplification, with the WAL",
    "sustained PUTs per second",
    "p99 of PUT at saturation, ms",
)


def read_counters(nodes: Nodes) -> dict[str, float]:
    return dict(json.loads(nodes.run_command("stats --json").stdout))


def add_keys(nodes: Nodes, prefix: str, gigabytes: float) -> list[float] | None:
    """Returns the values of COSTS, or None if the disk gets full."""
    keys = int(gigabytes * 1e9 / (VALUE_BYTES + OVERHEAD_BYTES))
    options = f"--load-only --durability buffered --prefix {prefix} --keys {keys} --value-size {VALUE_BYTES}"
    before = read_counters(nodes)
    level0_runs = all_runs = 0.0
    output = None
    with subprocess.Popen(nodes.build_bench(options), stdout=subprocess.PIPE) as bench:
        try:
            while output is None:
                if shutil.disk_usage(SCRATCH).free < MIN_FREE_BYTES:
                    print(f"trees: {SCRATCH} is almost full; set SCRATCH or lower TREE_GB", file=sys.stderr)
                    return None
                with contextlib.suppress(subprocess.TimeoutExpired):
                    output, _ = bench.communicate(timeout=SAMPLE_SECONDS)
                after = read_counters(nodes)
                # The counters of the engine would add the runs of its internal trees.
                runs = [after.get(f"keyspace.0.level{level}_runs", 0) for level in range(LEVELS)]
                level0_runs = max(level0_runs, runs[0])
                all_runs = max(all_runs, sum(runs))
        finally:
            bench.terminate()
    if not output:
        raise subprocess.CalledProcessError(bench.returncode, bench.args)
    report = json.loads(output)
    if report["errors"]:
        print(f"trees: some of {keys} PUTs failed: {report['errors']}", file=sys.stderr)

    def count_bytes(name: str) -> float:
        return after[f"engine.{name}_bytes"] - before[f"engine.{name}_bytes"]

    amplification = sum(map(count_bytes, ("wal", "flush", "compaction_write"))) / count_bytes("user")
    return [level0_runs, all_runs, amplification, report["throughput"], report["put"]["service_us"]["p99"] / 1000]


def measure(binaries: Path, port: int) -> list[tuple[str, str, float, float]]:
    rows = []
    sizes = f"{SMALL_GB:g} and {10 * SMALL_GB:g} GB"
    missing = [math.nan] * len(COSTS)
    for number, policy in enumerate(("leveled", "tiered")):
        with (
            tempfile.TemporaryDirectory(dir=SCRATCH) as scratch,
            start_empty_nodes(binaries, 1, settings={"TMPDIR": scratch}, port=port + 10 * number) as nodes,
        ):
            nodes.run_command(f"keyspace set default --compaction {policy}")
            small = add_keys(nodes, "small:", SMALL_GB)
            large = small and add_keys(nodes, "large:", 9 * SMALL_GB)
        for cost, at_small, at_large in zip(COSTS, small or missing, large or missing, strict=True):
            rows.append((f"{policy}: {cost}", sizes, at_small, at_large))
    return rows
