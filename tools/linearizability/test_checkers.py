#!/usr/bin/env python3
"""Gives both checkers small histories that they must accept or refuse. Needs Go, and no nodes."""

import json
import subprocess
import sys
import tempfile
import unittest
from dataclasses import asdict
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.dont_write_bytecode = True

from siblings import find_violations
from workload import Operation, decode_value, encode_value


def put(start: int, end: int, value: str, outcome: str = "applied") -> Operation:
    return Operation(0, "k", "write", start, end, outcome, value=value)


def swap(start: int, end: int, expected: str, value: str, outcome: str = "applied") -> Operation:
    return Operation(0, "k", "write_if", start, end, outcome, expected, value)


def get(start: int, found: str, request: str = "get_linearizable") -> Operation:
    return Operation(0, "k", request, start, start + 1, found=found)


A = put(1, 2, "a")
# Whether the history is linearizable, and whether it is legal for plain requests beside rounds.
HISTORIES = {
    "round sees write": (True, True, [A, swap(3, 4, "a", "b"), get(5, "b", "get")]),
    "round misses write": (False, False, [A, swap(3, 4, "", "b")]),
    "Redis misses write": (False, False, [A, put(3, 4, "b"), get(5, "a", "redis_get")]),
    "read misses round": (False, False, [A, swap(3, 4, "a", "b"), get(5, "a", "get")]),
    "deletion is undone": (False, False, [A, put(3, 4, ""), get(5, "a")]),
    "refused write shows": (False, False, [put(1, 2, "a", "refused"), get(3, "a")]),
    "simultaneous writes stay": (False, True, [A, swap(1, 2, "", "b"), get(3, "a+b")]),
    "Redis shows one sibling": (False, True, [A, swap(1, 2, "", "b"), get(3, "b", "redis_get")]),
    "round drops unseen write": (False, False, [A, swap(1, 2, "", "b"), get(3, "b")]),
    "writes drop each other": (False, False, [A, put(1, 2, "b"), get(3, "")]),
    "two rounds win": (False, False, [swap(1, 2, "", "a"), swap(3, 4, "a", "b"), swap(3, 4, "a", "c")]),
    "rounds leave siblings": (False, False, [swap(1, 2, "", "a"), swap(1, 2, "", "b"), get(3, "a+b")]),
    "round in doubt is unseen again": (False, False, [A, swap(3, 4, "a", "b", "unknown"), get(5, "b"), get(7, "a")]),
    "write in doubt is unseen again": (False, True, [A, put(3, 4, "b", "unknown"), get(5, "b"), get(7, "a")]),
    "write in doubt is late": (True, True, [put(1, 2, "a", "unknown"), put(3, 4, "b"), get(5, "a")]),
    "deletion in doubt is late": (True, True, [put(1, 2, "", "unknown"), put(3, 4, "a"), get(5, "a"), get(7, "")]),
    "deletion in doubt is early": (False, False, [A, get(3, ""), put(5, 6, "", "unknown")]),
    "deletion acts twice": (False, True, [A, put(3, 4, "", "unknown"), get(5, ""), put(7, 8, "b"), get(9, "")]),
}


class CheckerTest(unittest.TestCase):
    def test_histories_get_their_verdicts(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        subprocess.run(["go", "build", "-buildvcs=false", "-o", directory / "check"], cwd=HERE, check=True)
        for name, (is_linearizable, is_legal, history) in HISTORIES.items():
            with self.subTest(name):
                lines = "\n".join(json.dumps(asdict(op)) for op in history)
                verdict = subprocess.check_output(["./check", "history.html"], cwd=directory, input=lines, text=True)
                self.assertEqual(verdict.strip(), "Ok" if is_linearizable else "Illegal")
                self.assertEqual(not find_violations(history), is_legal)

    def test_cut_value_loses_its_name(self) -> None:
        self.assertEqual(decode_value(encode_value("1.2L")), "1.2L")
        for length in (0, 5, 512):
            self.assertNotIn(decode_value(encode_value("1.2L")[:length]), ("1.2L", ""))


if __name__ == "__main__":
    unittest.main()
