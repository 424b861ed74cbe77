#!/usr/bin/env python3
"""Measures each cost at one size and at ten times that size; writes perf/results/size.md.

    perf/size/run.py DIR [PART...]

DIR has coronet and coronetd. Parts: repair, listings, idle, sets, trees; with parts the table is only
printed. Environment variables: PORT (16020), REPAIR_MB (200), TMPDIR, and those of trees.py.
"""

import contextlib
import importlib
import sys
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent.parent))

from local_nodes import PORT  # noqa: E402
from record import record_output  # noqa: E402

PARTS = ["repair", "listings", "idle", "sets", "trees"]


def format_value(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def main() -> None:
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(PARTS):
        sys.exit(__doc__)
    title = "Costs at one size and at ten times that size"
    with contextlib.nullcontext() if sys.argv[2:] else record_output("size", title, "perf/size/run.py DIR"):
        print("| cost | sizes | small | large | ratio |\n|---|---|---|---|---|")
        for part in sys.argv[2:] or PARTS:
            rows = importlib.import_module(part).measure(Path(sys.argv[1]).resolve(), int(PORT))
            for cost, sizes, small, large in rows:
                ratio = f"{large / small:.2f}" if small else ""
                print(f"| {cost} | {sizes} | {format_value(small)} | {format_value(large)} | {ratio} |", flush=True)


if __name__ == "__main__":
    main()
