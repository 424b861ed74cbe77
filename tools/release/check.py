#!/usr/bin/env python3
"""Replays the transcripts of all releases with today's programs. Fails if a recorded fact no longer holds."""

import argparse
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from checksums import list_releases
from player import Player
from sandbox import Programs, StepError, open_sandbox
from transcript import Step, find_missing, parse_steps

# A check waits for most of its time.
PARALLEL_CHECKS = 3


def replay(player: Player, steps: list[Step]) -> Iterator[str]:
    """Yields a report for each step that fails."""
    for step in steps:
        try:
            observed = player.play(step)
        except StepError as error:
            yield str(error)
            return
        if missing := find_missing(step.facts, observed):
            added = find_missing(observed, step.facts)[: len(missing)]
            lines = [*(f"lost: {fact}" for fact in missing), *(f"new:  {fact}" for fact in added)]
            yield "\n  ".join([step.line, *lines, *player.stderr.splitlines()])


def check(programs: Programs, transcript: Path) -> Iterator[str]:
    with open_sandbox(programs) as sandbox:
        yield from replay(Player(sandbox, transcript.parents[1]), parse_steps(transcript.read_text()))


def parse_arguments(description: str) -> tuple[Programs, str]:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("coronet", type=Path)
    parser.add_argument("coronetd", type=Path)
    parser.add_argument("--only", default="", help="run only the checks whose RELEASE/NAME contains this text")
    args = parser.parse_args()
    return Programs(args.coronet.resolve(), args.coronetd.resolve()), args.only


def run_checks(checks: dict[str, Iterator[str]], only: str) -> None:
    """Each check runs when it is iterated, and yields its failures."""

    def run_check(name: str) -> bool:
        started_at = time.monotonic()
        failures = list(checks[name])
        verdict = f"{name}: {'FAILED' if failures else 'ok'} in {time.monotonic() - started_at:.0f} s"
        print("\n".join([verdict, *failures]), flush=True)
        return not failures

    with ThreadPoolExecutor(PARALLEL_CHECKS) as pool:
        results = list(pool.map(run_check, (name for name in checks if only in name)))
    if not results or not all(results):
        sys.exit(f"{sum(results)} of {len(results)} checks pass: see tools/release/README.md")


def main() -> None:
    programs, only = parse_arguments(__doc__)
    checks: dict[str, Iterator[str]] = {}
    for release in list_releases():
        transcripts = sorted(release.glob("transcripts/*.txt"))
        if not transcripts:
            sys.exit(f"release {release.name} has no transcripts: run tools/release/record.py")
        checks |= {f"{release.name}/{transcript.stem}": check(programs, transcript) for transcript in transcripts}
    run_checks(checks, only)


if __name__ == "__main__":
    main()
