#!/usr/bin/env python3
"""Compares the lab with a running node, and writes perf/results/presets.md. Exits with 1 if they differ by over 10 %.

    perf/expiry/presets.py [DIR]

The lab predicts each preset, and `coronet lab check` sends it to a node with the advised settings.
DIR (target/release) has coronetd and coronet. Environment variable: PORT (16020). Takes 12 minutes.
"""

import pathlib
import re
import shlex
import subprocess
import sys
import tempfile

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from local_nodes import start_empty_nodes
from record import record_output

MAX_DEVIATION = 10
PRESETS = {"sessions": "default", "rate-limits": "default", "carts": "default", "events": "fifo"}
METRICS = ["SSTable writes", "sorted runs", "space amp."]


def check_preset(build: pathlib.Path, preset: str, strategy: str) -> list[list[str]]:
    """Returns prediction, measurement and deviation of each metric."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as out:
        lab = [str(build / "coronet"), "lab", "--quick", "--workload", preset, "--strategy", strategy, "--out", out]
        advice = subprocess.run(lab, capture_output=True, check=True, text=True).stdout
        with start_empty_nodes(build, 1) as node:
            node.run_command("delete probe")
            command = shlex.split(re.findall(r"^  coronet (.*)", advice, re.MULTILINE)[0].replace("trial", "default"))
            node.run_command(" ".join([*command, "--yes"]))
            lines = node.run_command(f"lab check --out {out}", check=False).stdout.decode().splitlines()
    return [next(line.removeprefix(name).split()[:3] for line in lines if line.startswith(name)) for name in METRICS]


def main(build: pathlib.Path) -> bool:
    verdicts = []
    print("The prediction, the measurement, and their difference in percent.\n")
    print("| preset | strategy |", " | ".join(METRICS), "|\n" + "|---" * (2 + len(METRICS)) + "|")
    for preset, strategy in PRESETS.items():
        cells = check_preset(build, preset, strategy)
        verdicts += [abs(float(deviation)) <= MAX_DEVIATION for *_, deviation in cells]
        print(f"| {preset} | {strategy} |", " | ".join(", ".join(cell) for cell in cells), "|")
    return all(verdicts)


if __name__ == "__main__":
    with record_output("presets", "The lab and a running node", "perf/expiry/presets.py"):
        is_met = main(pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve())
    sys.exit(not is_met)
