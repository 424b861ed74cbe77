#!/usr/bin/env python3
"""Measures each feature in each interface beside Valkey, and prints the worst gap first. Exits with 1 if a row fails.

    .ci/install-python && .ci/install-valkey
    target/python/env/bin/python perf/features/run.py [DIR]
    perf/features/run.py OLD_DIR NEW_DIR --rows 'HSET|assign a field' --nodes 1,3

Each DIR (target/release) has coronetd and coronet; the builds take turns. A run of all rows and columns on one build
writes features.md and features.svg in perf/results.
Without the module `coronet`, it skips the rows of the Python client and only prints.
Environment variables: PORT (17000; Valkey and each column take 16 ports), VALKEY_SERVER, SERVER_CPU (0),
LOAD_CPU (1), SCRATCH (/var/tmp).
"""

import argparse
import contextlib
import importlib.util
import itertools
import os
import re
import signal
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from bulk import BULK_COMMANDS, JOIN, JOIN_COPIES, BulkCommand, Database
from chart import draw_chart
from data import LISTINGS
from fleet import VALKEY_SERVER, start_fleet
from peers.servers import LOAD_CPU
from record import find_result, record_output
from report import Report
from rows import Row, Security, list_rows
from store import Column, Setup, Store
from turns import Load

SETUPS = {
    "1": Setup("1 node", 1),
    "3": Setup("3 nodes", 3),
    "3-down": Setup("3, one down", 3, down=1),
    "3-available": Setup("3, available", 3, consistency="available"),
}
TURNS = 3
BULK_KEYS = [3000, 30_000]


def measure_row(row: Row, stores: list[Store], turns: int, report: Report) -> None:
    print(row.name, file=sys.stderr)
    # The setting `resp.consistency` does not concern the other interfaces.
    stores = [it for it in stores if not row.native or it.column.setup.consistency == "ordered"]
    loads: dict[Column, Load] = {}
    for store in stores * turns:
        if (row.name, store.column) not in report.failures:
            with report.record_failure(row.name, store.column):
                if store.column not in loads:
                    loads[store.column] = Load(row, store)
                report.add_turn(row.name, store.column, loads[store.column].take_turn())


def measure_requests(rows: list[Row], columns: list[Column], turns: int, report: Report) -> None:
    # Listings get empty servers, because their cost grows with what other rows leave behind.
    for security, is_listing in itertools.product(Security, (False, True)):
        if chosen := [it for it in rows if it.security is security and (it.size in LISTINGS) == is_listing]:
            with start_fleet(columns, security) as fleet:
                for store in fleet.stores:
                    report.set_idle_load(store.column, store.idle_load)
                for row in chosen:
                    measure_row(row, fleet.stores, turns, report)


def measure_bulk_turn(commands: list[BulkCommand], count: int, columns: list[Column], report: Report) -> None:
    if not commands or not columns:
        return
    with start_fleet(columns) as fleet:
        databases = {it.column: Database(fleet, it, count) for it in fleet.stores}
        for store in fleet.stores:
            report.set_idle_load(store.column, store.idle_load)
        for command in commands:
            print(name := command.name_row(count), file=sys.stderr)
            for column, database in databases.items():
                with report.record_failure(name, column):
                    report.add_turn(name, column, database.measure(command))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("builds", metavar="DIR", nargs="*", type=Path, default=[Path("target/release")])
    add("--rows", metavar="REGEX", default="", help="Measure only the rows in whose names this matches.")
    add("--list", action="store_true", help="Print the names of the rows, and start no server.")
    add("--nodes", type=lambda it: it.split(","), default=list(SETUPS), help=f"Choose from {','.join(SETUPS)}.")
    add("--turns", type=int, default=TURNS, help=f"Take the median of this many turns ({TURNS}).")
    add("--keys", type=int, nargs="+", default=BULK_KEYS, help=f"Give the bulk rows this many keys {BULK_KEYS}.")
    args = parser.parse_args()
    if unknown := [it for it in args.nodes if it not in SETUPS]:
        parser.error(f"--nodes {unknown[0]} is unknown: choose from {','.join(SETUPS)}")
    if min(args.turns, *args.keys) < 1:
        parser.error("--turns and --keys must be at least 1")
    try:
        args.pattern = re.compile(args.rows)
    except re.PatternError as error:
        parser.error(f"--rows {args.rows} is no regular expression: {error}")
    args.is_complete = len(args.builds) == 1 and all(
        getattr(args, it) == parser.get_default(it) for it in ("rows", "nodes", "keys")
    )
    return args


def main() -> int:
    args = parse_arguments()
    rows = [it for it in list_rows() if args.pattern.search(it.name)]
    bulk = {n: [it for it in [*BULK_COMMANDS, JOIN] if args.pattern.search(it.name_row(n))] for n in args.keys}
    names = [it.name for it in rows] + [it.name_row(count) for count, commands in bulk.items() for it in commands]
    if not names:
        sys.exit(f"no row matches {args.rows}: --list prints the names")
    if args.list:
        print(*names, sep="\n")
        return 0
    for program in [VALKEY_SERVER, *(build / it for build in args.builds for it in ("coronetd", "coronet"))]:
        if not program.exists():
            sys.exit(f"{program} is missing: run `.ci/install-valkey` and `cargo build --release`")
    skipped = [] if importlib.util.find_spec("coronet") else [it for it in rows if it.name.startswith("python")]
    notice = f"Skipped `python` rows: {len(skipped)}. The module `coronet` is missing: see `.ci/install-python`."
    if skipped:
        print(notice, file=sys.stderr)

    builds = list(enumerate(args.builds, 1 if len(args.builds) > 1 else 0))
    setups = [setup for name, setup in SETUPS.items() if name in args.nodes]
    columns = [Column(setup, path.resolve(), number) for setup in setups for number, path in builds]
    os.sched_setaffinity(0, [int(LOAD_CPU)])
    report = Report(columns)
    measure_requests([it for it in rows if it not in skipped], columns, args.turns, report)
    for count, commands in list(bulk.items()) * args.turns:
        measure_bulk_turn([it for it in commands if it != JOIN], count, columns, report)
        report.set_copies(JOIN.name_row(count), JOIN_COPIES)
        whole_clusters = [it for it in columns if it.setup == SETUPS["3"]]
        measure_bulk_turn([it for it in commands if it == JOIN], count, whole_clusters, report)

    is_recorded = args.is_complete and not skipped
    title, command = "All features beside Valkey", f"perf/features/run.py --turns {args.turns}"
    with record_output("features", title, command) if is_recorded else contextlib.nullcontext():
        report.print_table()
    if is_recorded:
        find_result("features").with_suffix(".svg").write_text(draw_chart(report.find_gaps()))
    if skipped:
        print(f"- {notice}")
    return int(bool(report.failures))


if __name__ == "__main__":
    # Lets the `with` blocks end the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    sys.exit(main())
