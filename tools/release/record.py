#!/usr/bin/env python3
"""Records the samples of a release in server/tests/releases/RELEASE. Adds what is missing, overwrites nothing."""

import argparse
import re
import shlex
import shutil
import sys
from pathlib import Path
from urllib.parse import unquote_to_bytes

from checksums import FIXED_BYTES, RELEASES, add_sums
from player import Player
from protocols import encode_request, fetch_etag
from sandbox import RECORDING_OCTETS, Programs, StepError, open_sandbox
from transcript import Step, find_missing, format_steps, parse_documents, parse_steps

HERE = Path(__file__).resolve().parent
PAGE_BYTES = 4096
VOLATILE = re.compile(
    r"upto_\d+_micros|(most_read|most_written|largest_values|slow_requests|events|\]\.series)\[\]"
    r"|(hot_key|large_value)\w+ has the label"
)
"""Members that exist only under some timings."""


def trim_stored_files(directory: Path) -> None:
    """Removes locks, the space that a backup repository reserves for them, and the zero pages of WAL segments."""
    for path in list(directory.rglob("*")):
        if path.suffix == ".wal":
            used = path.read_bytes().rstrip(b"\0")
            path.write_bytes(used + bytes(-len(used) % PAGE_BYTES))
        if path.is_file() and (path.name in ("LOCK", "reserve#0") or path.stat().st_size == 0):
            path.unlink()


def read_script(script: Path) -> list[str]:
    return [encode_step(step.line) for step in parse_steps(script.read_text())]


def encode_step(line: str) -> str:
    match shlex.split(line):
        case ["request", ranges, op, body]:
            return f"frame {ranges} {encode_request(int(op), unquote_to_bytes(body)).hex()}"
    return line


def record_stored_files(programs: Programs, script: Path, target: Path) -> None:
    with open_sandbox(programs, RECORDING_OCTETS) as sandbox:
        player = Player(sandbox, target.parent)
        stored = sandbox.directory / target.name
        (stored / "tokens").mkdir(parents=True)
        for step in read_script(script):
            line = insert_tokens(step, stored)
            match shlex.split(line):
                case ["save", name, member, *command]:
                    result = sandbox.run(command)
                    if result.returncode:
                        raise StepError(f"{line}\n  exit code {result.returncode}\n{result.stderr}")
                    token = result.stdout.strip() if member == "-" else parse_documents(result.stdout)[-1][member]
                    (stored / "tokens" / name).write_text(token)
                case ["save-etag", name, path]:
                    (stored / "tokens" / name).write_text(fetch_etag(sandbox.addresses["http1"], path))
                case _:
                    player.play(Step(line))
        trim_stored_files(stored)
        shutil.copytree(stored, target)


def play_lines(programs: Programs, release: Path, lines: list[str]) -> list[Step]:
    steps = []
    with open_sandbox(programs) as sandbox:
        player = Player(sandbox, release)
        for line in lines:
            facts = player.play(Step(line))
            if line.startswith(("lines ", "members ", "values ")) and facts[0] != "exit code 0":
                raise StepError(f"{line}\n  {facts[0]}\n{player.stderr}")
            steps.append(Step(line, [fact for fact in facts if not VOLATILE.search(fact)]))
    return steps


def record_transcript(programs: Programs, release: Path, script: Path) -> str:
    """Plays the script twice, because a fact that varies must not be recorded."""
    lines = [insert_tokens(line, release / "stored") for line in read_script(script)]
    steps = play_lines(programs, release, lines)
    for first, second in zip(steps, play_lines(programs, release, lines), strict=True):
        if varying := find_missing(first.facts, second.facts) + find_missing(second.facts, first.facts):
            raise StepError(f"{first.line}\n  these facts vary; change the step or VOLATILE: {varying}")
    return format_steps(steps)


def insert_tokens(line: str, stored: Path) -> str:
    return re.sub(r"@([\w-]+)", lambda name: (stored / "tokens" / name[1]).read_text(), line)


def record_release(programs: Programs, source: Path, release: Path) -> None:
    (release / "transcripts").mkdir(parents=True, exist_ok=True)
    for name, directory in (("store.txt", "stored"), ("store_rounds.txt", "rounds")):
        if not (release / directory).exists():
            record_stored_files(programs, HERE / name, release / directory)
    if not (release / FIXED_BYTES.name).exists():
        shutil.copy(source / FIXED_BYTES, release)
    for script in sorted(HERE.glob("scripts/*.txt")):
        transcript = release / "transcripts" / script.name
        if not transcript.exists():
            print(f"playing {script.name}", flush=True)
            transcript.write_text(record_transcript(programs, release, script))
    add_sums(release)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", help="its name, such as d0825069")
    parser.add_argument("source", type=Path, help="a checkout of the release")
    parser.add_argument("bin", type=Path, help="the directory with its coronet and coronetd")
    args = parser.parse_args()
    programs = Programs((args.bin / "coronet").resolve(), (args.bin / "coronetd").resolve())
    if not re.fullmatch(r"\w[\w.-]*", args.release):
        parser.error(f"{args.release!r} is not a name: use letters, digits, dots and dashes")
    for path in (programs.coronet, programs.coronetd, args.source / FIXED_BYTES):
        if not path.is_file():
            parser.error(f"{path} is missing: check the path, and build the release")
    try:
        record_release(programs, args.source, RELEASES / args.release)
    except StepError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
