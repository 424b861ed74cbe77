#!/usr/bin/env python3
"""Fails if a feature of the manual has no row. Starts no server."""

import re
import sys
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "perf"))
from bulk import BULK_COMMANDS
from data import UNSIZED
from operations import OPERATIONS
from rows import list_rows

# The commands that read and write no key.
WITHOUT_KEYS = set(
    "AUTH CLIENT CLUSTER COMMAND CONFIG DISCARD ECHO FUNCTION HELLO INFO PING QUIT READONLY READWRITE RESET SCRIPT"
    " SELECT TIME UNWATCH".split()
)
BULK = {"import", "export", "ls", "SCAN", "DBSIZE", "FLUSHDB", "FLUSHALL", "truncate", "backup", "restore"}
# By the column of INTERFACES.md.
INTERFACES = {"Rust": "binary", "Python": "python", "HTTP": "http", "command line": "cli"}
ROWS = list(list_rows())
BULK_ROWS = {it.title.removeprefix("bulk ") for it in BULK_COMMANDS}
RESP_ROWS = [it for it in ROWS if not it.native]
MEASURED = {part.split()[0] for row in RESP_ROWS for part in row.command.template.split(";")} | BULK_ROWS


def read_first_table(name):
    text = re.sub(r"\[(.*?)\]\(.*?\)", r"\1", (ROOT / "docs/using" / name).read_text())
    head, _, *lines = re.search(r"(^\|.*\n)+", text, re.MULTILINE)[0].splitlines()
    return [dict(zip(split_cells(head), split_cells(it), strict=True)) for it in lines]


def split_cells(line):
    return line.strip("| ").split(" | ")


class RowsTest(unittest.TestCase):
    def test_each_operation_has_a_row_in_each_interface(self):
        table = read_first_table("INTERFACES.md")
        self.assertEqual(list(table[0]), ["to", *INTERFACES, "Redis"])
        wanted = {f"{name} {it['to']}" for it in table for column, name in INTERFACES.items() if it[column] != "no"}
        self.assertEqual(wanted - {it.title for it in ROWS}, set(), "add them to operations.py")

    def test_each_operation_is_compared_with_its_redis_command(self):
        commands = {it.name: it.command for it in OPERATIONS}
        for line in read_first_table("INTERFACES.md"):
            if line["Redis"] != "no" and (command := commands.get(line["to"])):
                self.assertEqual(command.name.split(), re.findall("[A-Z]+", line["Redis"]), line["to"])
                self.assertIn(command, [it.command for it in RESP_ROWS])

    def test_each_command_of_the_manual_has_a_row(self):
        cells = (re.sub(r"\(.*?\)|;.*", "", it["commands"]) for it in read_first_table("REDIS.md"))
        commands = {entry.split()[0] for cell in cells for entry in cell.split(",")}
        self.assertEqual(commands - MEASURED, WITHOUT_KEYS, "add them to commands.py, or to WITHOUT_KEYS")

    def test_each_command_of_the_server_has_a_row(self):
        source = (ROOT / "net/front_end/src/resp/table.rs").read_text()
        keys = dict(re.findall(r'define_command\(\s*"(.*?)",[^)]*?(\w+),?\s*\)', source))
        self.assertEqual(keys.keys() - MEASURED, WITHOUT_KEYS, "add them to commands.py, or to WITHOUT_KEYS")
        self.assertEqual({keys[it] for it in WITHOUT_KEYS}, {"NO_KEYS"})

    def test_each_bulk_command_has_a_row(self):
        self.assertEqual(BULK - BULK_ROWS, set(), "add them to bulk.py")

    def test_each_request_with_a_size_has_a_small_and_a_large_row(self):
        titles = [it.title for it in ROWS if it.size not in UNSIZED and "connect" not in it.title]
        self.assertEqual([it for it in titles if titles.count(it) < 2], [])

    def test_row_names_are_unique(self):
        self.assertEqual(len({it.name for it in ROWS}), len(ROWS))


if __name__ == "__main__":
    unittest.main()
