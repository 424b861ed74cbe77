"""The commands that go through all keys, and what does the same in Valkey. Their costs are per key."""

import json
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import via_resp
from data import draw_text
from fleet import Fleet
from store import HOST, LISTENERS, TIMEOUT_SECONDS, Cost, RowError, Store, expect

VALUE_BYTES = 1000
PAGE_KEYS = "100"
IMPORT_WIDTH = 1024
MAX_SETTLE_SECONDS = 10
# DBSIZE estimates larger numbers.
MAX_EXACT_KEYS = 100_000

type Work = Callable[[], object]


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise RowError(f"the new node has not joined within {TIMEOUT_SECONDS} s")
        time.sleep(0.1)


class Database:
    """The keys of one store. Each `prepare_` method returns the work to measure."""

    def __init__(self, fleet: Fleet, store: Store, count: int) -> None:
        self._fleet, self._store, self._count = fleet, store, count
        self._call = partial(via_resp.call_once, store)
        self._is_filled = False

    def _find_file(self, name: str) -> Path:
        return self._fleet.directory / f"{self._store.port}-{name}"

    def measure(self, command: BulkCommand) -> Cost:
        if not self._is_filled and command.prepare is not Database.prepare_import:
            self.prepare_import()()
        work = command.prepare(self)

        def work_and_settle() -> None:
            work()
            self._store.settle(MAX_SETTLE_SECONDS)

        self._store.settle(MAX_SETTLE_SECONDS)
        return self._store.measure(work_and_settle, self._count)

    def prepare_import(self) -> Work:
        self._is_filled = True
        pairs = [(f"key:{number}", draw_text(VALUE_BYTES, str(number))) for number in range(self._count)]
        if self._store.is_valkey:
            return partial(via_resp.send_all, self._store, [["SET", *it] for it in pairs], IMPORT_WIDTH)
        path = self._find_file("import.jsonl")
        path.write_text("".join(json.dumps({"key": key, "value": value}) + "\n" for key, value in pairs))
        return partial(self._store.run_tool, "import", path, "--yes")

    def _scan(self, reads_values: bool = False) -> None:
        cursor, count = "0", 0
        with via_resp.connect(self._store) as connection:
            while True:
                match page := via_resp.call(connection, "SCAN", cursor, "COUNT", PAGE_KEYS):
                    case [bytes(position), list(keys)]:
                        cursor, count = position.decode(), count + len(keys)
                    case _:
                        raise RowError(f"unexpected reply {page!r:.200}")
                if reads_values and keys:
                    via_resp.call(connection, "MGET", *(it.decode() for it in keys if isinstance(it, bytes)))
                if cursor == "0":
                    return self._check_count(count)

    def _check_count(self, count: object) -> None:
        expect(count == self._count, f"{count} keys")

    def prepare_scan(self) -> Work:
        return self._scan

    def prepare_dbsize(self) -> Work:
        check = self._check_count if self._count <= MAX_EXACT_KEYS else bool
        return lambda: check(self._call("DBSIZE"))

    def prepare_ls(self) -> Work:
        if self._store.is_valkey:
            return partial(self._call, "KEYS", "*")
        return lambda: self._check_count(self._store.run_tool("ls").count("\n"))

    def prepare_export(self) -> Work:
        if self._store.is_valkey:
            return partial(self._scan, reads_values=True)
        return lambda: self._check_count(self._store.run_tool("export").count("\n"))

    def prepare_backup(self, name: str = "backup") -> Work:
        if self._store.is_valkey:
            return partial(self._call, "SAVE")
        options = ["--rate", "0", "--allow-missing", str(self._store.column.setup.down)]
        return partial(self._store.run_tool, "backup", "create", self._find_file(name), name, *options)

    def prepare_restore(self) -> Work:
        self.prepare_backup("source")()
        if self._store.is_valkey:
            self._call("FLUSHALL")
            return partial(self._call, "DEBUG", "RELOAD", "NOSAVE")
        # A backup that lacks a node must be named.
        options = "source --only default --into copy --rate 0" + " --majority" * self._store.column.setup.down
        return partial(self._store.run_tool, "restore", self._find_file("source"), *options.split())

    def prepare_flush(self, command: str) -> Work:
        self._is_filled = False
        return partial(self._call, command)

    def prepare_truncate(self) -> Work:
        flush = self.prepare_flush("FLUSHDB")
        return flush if self._store.is_valkey else partial(self._store.run_tool, "truncate", "default", "--yes")

    def prepare_join(self) -> Work:
        store, node = self._store, self._fleet.add_node(self._store)
        if not store.is_valkey:
            wait_until(lambda: f"{HOST}:{node.port}" in store.run_tool("cluster", "plan"))
            return partial(store.run_tool, "cluster", "commit", "--wait")
        self._fleet.wait_for(node, "PING")

        def replicate() -> None:
            via_resp.call_once(node, "REPLICAOF", HOST, str(store.port + LISTENERS["resp"]))
            wait_until(lambda: "master_link_status:up" in str(via_resp.call_once(node, "INFO", "replication")))

        return replicate


@dataclass(frozen=True)
class BulkCommand:
    title: str
    prepare: Callable[[Database], Work]

    def name_row(self, count: int) -> str:
        return f"{self.title}, per key of {count:,}"


# They run in this order on the same servers, so listings meet no tombstones.
BULK_COMMANDS = [
    BulkCommand("bulk import", Database.prepare_import),
    BulkCommand("bulk SCAN", Database.prepare_scan),
    BulkCommand("bulk DBSIZE", Database.prepare_dbsize),
    BulkCommand("bulk ls", Database.prepare_ls),
    BulkCommand("bulk export", Database.prepare_export),
    BulkCommand("bulk backup", Database.prepare_backup),
    BulkCommand("bulk restore", Database.prepare_restore),
    BulkCommand("bulk FLUSHDB", partial(Database.prepare_flush, command="FLUSHDB")),
    BulkCommand("bulk truncate", Database.prepare_truncate),
    BulkCommand("bulk FLUSHALL", partial(Database.prepare_flush, command="FLUSHALL")),
]
# Needs servers of its own, and a cluster whose nodes are all up.
JOIN = BulkCommand("bulk join of a node", Database.prepare_join)
# A fourth node takes one copy of 3/4 of the keys.
JOIN_COPIES = 0.75
