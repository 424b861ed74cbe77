#!/usr/bin/env python3
"""Replays the transcripts of all releases with today's programs. Fails if a recorded fact no longer holds."""

import argparse
import sys
from collections.abc import Iterator
from pathlib import Path

from checksums import ROOT, list_releases
from player import Player
from sandbox import Programs, StepError, draw_host, open_sandbox
from transcript import find_missing, parse_steps


def replay(programs: Programs, release: Path, transcript: Path) -> Iterator[str]:
    """Yields a report for each step that fails."""
    with open_sandbox(programs, draw_host()) as sandbox:
        player = Player(sandbox, release)
        for step in parse_steps(transcript.read_text()):
            try:
                observed = player.play(step)
            except StepError as error:
                yield str(error)
                return
            if missing := find_missing(step.facts, observed):
                added = find_missing(observed, step.facts)[: len(missing)]
                lines = [*(f"lost: {fact}" for fact in missing), *(f"new:  {fact}" for fact in added)]
                yield "\n  ".join([step.line, *lines, *player.stderr.splitlines()])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("coronet", type=Path)
    parser.add_argument("coronetd", type=Path)
    parser.add_argument("--only", default="", help="replay only transcripts whose RELEASE/NAME contains this text")
    args = parser.parse_args()
    programs = Programs(args.coronet.resolve(), args.coronetd.resolve(), ROOT)
    results = []
    for release in list_releases():
        transcripts = sorted(release.glob("transcripts/*.txt"))
        if not transcripts:
            sys.exit(f"release {release.name} has no transcripts: run tools/release/record.py")
        for transcript in transcripts:
            name = f"{release.name}/{transcript.stem}"
            if args.only in name:
                failures = list(replay(programs, release, transcript))
                print(f"{name}: {'FAILED' if failures else 'ok'}", *failures, sep="\n", flush=True)
                results.append(not failures)
    if not results or not all(results):
        sys.exit(f"{sum(results)} of {len(results)} transcripts hold: see tools/release/README.md")


if __name__ == "__main__":
    main()
