#!/usr/bin/env python3
"""Records the samples of a release in server/tests/releases/RELEASE. Adds what is missing, overwrites nothing."""

import argparse
import json
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote_to_bytes

import legacy
import names
from checksums import FIXED_BYTES, RELEASES, add_sums
from player import Player
from protocols import encode_request, fetch_etag
from sandbox import RECORDING_HOST, Programs, Sandbox, StepError, open_sandbox
from transcript import Step, find_missing, format_steps, parse_documents, parse_steps

HERE = Path(__file__).resolve().parent
PAGE_BYTES = 4096
OP_HELLO = 2
VOLATILE = re.compile(
    r"upto_\d+_micros|(most_read|most_written|largest_values|slow_requests|events|\]\.series)\[\]"
    r"|(hot_key|large_value)\w+ has the label"
)
"""Members that exist only under some timings."""


def trim_stored_files(directory: Path) -> None:
    """Removes locks, the space that a backup repository reserves for them, and the zero pages of WAL segments."""
    for path in list(directory.rglob("*")):
        if path.suffix in (".wal", ".log"):
            used = path.read_bytes().rstrip(b"\0")
            path.write_bytes(used + bytes(-len(used) % PAGE_BYTES))
        if path.is_file() and (path.name in ("LOCK", "reserve#0") or path.stat().st_size == 0):
            path.unlink()


class Recorder:
    def __init__(self, sandbox: Sandbox, release: Path) -> None:
        self._programs = sandbox.programs
        self._release = release
        self._commands = [
            command for name in ("coronet", "coronetd") for command in names.walk_commands(sandbox, [name])
        ]
        example = sandbox.run(["coronetd", "example-config"]).stdout
        self._is_first_release = not example
        self._earlier_releases = bool(example) + (["coronet", "import"] in self._commands)
        """Counted by a command that each release has added."""
        self._settings = dict(re.findall(r"^#(\S+) = (.*)", example, re.M)) or legacy.SETTINGS

    def _read_script(self, script: Path) -> list[str]:
        """A step that starts with n times `+` is left out for the first n releases."""
        text = re.sub(rf"^\+{{{self._earlier_releases + 1},}} .*", "", script.read_text(), flags=re.M)
        text = re.sub(r"^\++ ", "", text, flags=re.M)
        for word, old in legacy.OLD_WORDS.items() if self._is_first_release else []:
            text = text.replace(word, old)
        return [line for step in parse_steps(text) for line in self._expand_step(step.line)]

    def _expand_step(self, line: str) -> Iterator[str]:
        match shlex.split(line):
            case ["each-command"]:
                yield from (shlex.join(["help", *command]) for command in self._commands)
            case ["each-setting"]:
                yield from (shlex.join(["setting", *setting]) for setting in self._settings.items())
            case ["each-vector"]:
                vectors = json.loads((self._programs.source / "docs/protocol-vectors.json").read_text())
                yield from (f"frame - {vector['hex']}" for vector in vectors["requests"] if vector["op"] != OP_HELLO)
            case ["request", ranges, op, body]:
                yield f"frame {ranges} {encode_request(int(op), unquote_to_bytes(body)).hex()}"
            case _:
                yield line

    def record_stored_files(self) -> None:
        with open_sandbox(self._programs, RECORDING_HOST) as sandbox:
            player = Player(sandbox, self._release)
            stored = sandbox.directory / "stored"
            (stored / "tokens").mkdir(parents=True)
            for step in self._read_script(HERE / "store.txt"):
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
            shutil.copytree(stored, self._release / "stored")

    def _play_lines(self, lines: list[str]) -> list[Step]:
        steps = []
        with open_sandbox(self._programs, RECORDING_HOST) as sandbox:
            player = Player(sandbox, self._release)
            for line in lines:
                facts = player.play(Step(line))
                if line.startswith(("lines ", "members ", "values ")) and facts[0] != "exit code 0":
                    raise StepError(f"{line}\n  {facts[0]}\n{player.stderr}")
                steps.append(Step(line, [fact for fact in facts if not VOLATILE.search(fact)]))
        return steps

    def record_transcript(self, script: Path, transcript: Path) -> None:
        """Plays the script twice, because a fact that varies must not be frozen."""
        lines = [insert_tokens(line, self._release / "stored") for line in self._read_script(script)]
        steps = self._play_lines(lines)
        for first, second in zip(steps, self._play_lines(lines), strict=True):
            if varying := find_missing(first.facts, second.facts) + find_missing(second.facts, first.facts):
                raise StepError(f"{first.line}\n  these facts vary; change the step or VOLATILE: {varying}")
        if steps:
            transcript.parent.mkdir(exist_ok=True)
            transcript.write_text(format_steps(steps))


def insert_tokens(line: str, stored: Path) -> str:
    return re.sub(r"@([\w-]+)", lambda name: (stored / "tokens" / name[1]).read_text(), line)


def record_release(programs: Programs, release: Path) -> None:
    release.mkdir(exist_ok=True)
    with open_sandbox(programs, RECORDING_HOST) as sandbox:
        recorder = Recorder(sandbox, release)
    if not (release / "stored").exists():
        recorder.record_stored_files()
    if (programs.source / "net/python").exists() and not (release / "python").exists():
        shutil.copytree(HERE / "python", release / "python")
    if (programs.source / FIXED_BYTES).exists() and not (release / FIXED_BYTES.name).exists():
        shutil.copy(programs.source / FIXED_BYTES, release)
    for script in sorted(HERE.glob("scripts/*.txt")):
        transcript = release / "transcripts" / script.name
        if not transcript.exists():
            print(f"playing {script.name}", flush=True)
            recorder.record_transcript(script, transcript)
    subprocess.run([sys.executable, HERE / "record_rust.py", programs.source, release], check=True)
    add_sums(release)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", help="its name, such as 4d45d51d")
    parser.add_argument("source", type=Path, help="a checkout of the release")
    parser.add_argument("bin", type=Path, help="the directory with its coronet and coronetd")
    args = parser.parse_args()
    programs = Programs((args.bin / "coronet").resolve(), (args.bin / "coronetd").resolve(), args.source.resolve())
    if not re.fullmatch(r"\w[\w.-]*", args.release):
        parser.error(f"{args.release!r} is not a name: use letters, digits, dots and dashes")
    for path in (programs.coronet, programs.coronetd, programs.source / "Cargo.toml"):
        if not path.is_file():
            parser.error(f"{path} is missing: check the path, and build the release")
    try:
        record_release(programs, RELEASES / args.release)
    except (StepError, subprocess.CalledProcessError) as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
