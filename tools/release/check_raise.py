#!/usr/bin/env python3
"""Kills each cluster of the samples while it starts and raises its version. Fails unless it ends raised and whole."""

import json
import re
import shlex
import signal
import struct
import sys
from collections.abc import Callable, Iterator
from itertools import takewhile
from pathlib import Path

from check import parse_arguments, replay, run_checks
from checksums import list_releases
from player import Player
from sandbox import NODES, Programs, Sandbox, StepError, open_sandbox, wait_until
from transcript import Step, parse_steps

CLUSTER_VERSION = 5
POLL_SECONDS = 0.001
READING_VERBS = ("await", "await-http", "await-stored", "values", "exit", "lines", "rounds-read")
# These three are in docs/internals/FORMATS.md and ring/model/src/topology/version.rs.
PLEDGED_VIEW = re.compile(rb"\ACORONETC.{8}" + re.escape(bytes([CLUSTER_VERSION + 1])), re.S)
RAISE_ENTRY = re.compile(re.escape(bytes([33, CLUSTER_VERSION])) + rb".\0{3}", re.S)
RAISED_VIEW = re.compile(rb"CRTP.*" + re.escape(struct.pack("<BIB", 1, 1, CLUSTER_VERSION)), re.S)


class Cluster:
    """The members that a transcript starts."""

    def __init__(self, sandbox: Sandbox, starts: list[Step]) -> None:
        self._sandbox = sandbox
        self._members = {words[1]: (words[2], words[3:]) for words in (shlex.split(step.line) for step in starts)}
        self._old_files = self._list_files()

    def _list_files(self) -> set[Path]:
        return set(self._sandbox.directory.glob("*/gen-*/core-*/*"))

    def _count_matches(self, name: str, pattern: re.Pattern[bytes]) -> int:
        files = (self._sandbox.directory / data_dir / name for data_dir, _ in self._members.values())
        return sum(bool(file.exists() and pattern.search(file.read_bytes())) for file in files)

    def _list_moments(self, nodes: int) -> dict[str, Callable[[], bool]]:
        def is_committed() -> bool:
            return self._count_matches("cluster", RAISED_VIEW) > 0

        moments: dict[str, Callable[[], bool]] = {
            "an engine has a new file": lambda: bool(self._list_files() - self._old_files),
            "one node has pledged": lambda: self._count_matches("cluster", PLEDGED_VIEW) > 0,
            "all have pledged": lambda: self._count_matches("cluster", PLEDGED_VIEW) >= nodes,
        }
        # Release 57a38a05 had no topology log, and only all members together found one.
        if nodes < len(NODES) and not any(self._sandbox.directory.glob("*/topology")):
            return moments
        return moments | {
            "a log has the raise": lambda: self._count_matches("topology", RAISE_ENTRY) > 0 or is_committed(),
            "a view has the raise": is_committed,
        }

    def crash_while_raising(self, nodes: tuple[str, ...]) -> None:
        """Each start continues on what the last crash has left. A moment that has passed is skipped."""
        for moment, is_reached in self._list_moments(len(nodes)).items():
            if not is_reached():
                for node in nodes:
                    self._sandbox.spawn_node(node, *self._members[node])
                wait_until(moment, is_reached, POLL_SECONDS)
                if self._sandbox.kill(nodes) != {-signal.SIGKILL}:
                    raise StepError(f"a node has exited by itself before {moment}")
                print(f"  killed when {moment}", flush=True)

    def start_raised(self, nodes: tuple[str, ...]) -> None:
        for node in nodes:
            self._sandbox.start_node(node, *self._members[node])
        wait_until(f"nodes {nodes} have version {CLUSTER_VERSION}", lambda: all(map(self._is_raised, nodes)))

    def _is_raised(self, node: str) -> bool:
        status = self._sandbox.run(["coronet", "status", "--json", "--addr", f"{{clients{node}}}"]).stdout
        return bool(status) and json.loads(status)["cluster_version"] == CLUSTER_VERSION


def check(programs: Programs, transcript: Path, first: tuple[str, ...]) -> Iterator[str]:
    """The nodes `first` must raise the version alone. Then the transcript reads, up to its first write."""
    copy, *steps = parse_steps(transcript.read_text())
    starts = [step for step in steps if step.line.startswith("start ")][: len(NODES)]
    reads = list(takewhile(lambda step: step.line.split()[0] in READING_VERBS, steps[steps.index(starts[-1]) + 1 :]))
    if not any(step.facts for step in reads):
        sys.exit(f"{transcript} reads nothing after its starts: move its writes down")
    with open_sandbox(programs) as sandbox:
        player = Player(sandbox, transcript.parents[1])
        player.play(copy)
        cluster = Cluster(sandbox, starts)
        try:
            cluster.crash_while_raising(first)
            cluster.start_raised(first)
            cluster.start_raised(tuple(node for node in NODES if node not in first))
        except StepError as error:
            yield f"{error}\n{sandbox.read_logs()}"
            return
        yield from replay(player, reads)


def main() -> None:
    programs, only = parse_arguments(__doc__)
    checks = {
        f"{release.name}/{transcript.stem}/{case}": check(programs, transcript, first)
        for release in list_releases()
        for transcript in sorted(release.glob("transcripts/*.txt"))
        if "\nstart 3 " in transcript.read_text()
        for case, first in {"all-up": NODES, "one-down": NODES[:-1]}.items()
    }
    run_checks(checks, only)


if __name__ == "__main__":
    main()
