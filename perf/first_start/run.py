#!/usr/bin/env python3
"""Times the build behind the README's first command in clean clones, and records a table.

    perf/first_start/run.py COMMIT COMMIT...

Downloads are not timed. Takes 3 to 9 minutes per commit on two cores.
"""

import pathlib
import re
import resource
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from record import record_output

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]


def read_cpu_seconds():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def time_build(commit):
    """Returns elapsed and CPU time in seconds."""
    with tempfile.TemporaryDirectory() as clone:
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", REPOSITORY, clone], check=True)
        subprocess.run(["git", "checkout", "--quiet", commit], cwd=clone, check=True)
        subprocess.run(["cargo", "fetch", "--quiet"], cwd=clone, check=True)
        options = re.search(r"^    cargo run (.*) -- dev$", pathlib.Path(clone, "README.md").read_text(), re.M)[1]
        start, cpu_start = time.monotonic(), read_cpu_seconds()
        subprocess.run(["cargo", "build", "--quiet", *options.split()], cwd=clone, check=True)
        return time.monotonic() - start, read_cpu_seconds() - cpu_start


def main(commits):
    print("| commit | elapsed s | CPU s | elapsed / first row |\n|---|---|---|---|")
    first = None
    for commit in commits:
        elapsed, cpu = time_build(commit)
        first = first or elapsed
        print(f"| {commit} | {elapsed:.0f} | {cpu:.0f} | {elapsed / first:.2f} |", flush=True)


if __name__ == "__main__":
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    with record_output("first_start", "Compile time of the first start"):
        main(sys.argv[1:])
