"""Collects the turns, and prints the table with the worst gap first."""

import contextlib
import statistics
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from store import VALKEY, Column, Cost, RowError

# Below this CPU time of Valkey, as for its DBSIZE per key, a ratio would be noise.
MIN_VALKEY_MICROS = 0.01


def read_cpu_ticks() -> list[int]:
    """User, nice, system, idle, iowait, irq, softirq and steal, of all CPUs."""
    return [int(it) for it in Path("/proc/stat").read_text().split()[1:9]]


def name_column(column: Column) -> str:
    return f"{column.setup.name}, build {column.number}" if column.number else column.setup.name


class Report:
    def __init__(self, columns: Sequence[Column]) -> None:
        self._columns = columns
        self._turns: dict[str, dict[Column, list[Cost]]] = {}
        self._copies: dict[str, float] = {}
        self._idle_loads: dict[Column, float] = {}
        self._start_ticks = read_cpu_ticks()
        self.failures: dict[tuple[str, Column], str] = {}

    def add_turn(self, row: str, column: Column, cost: Cost) -> None:
        self._turns.setdefault(row, {}).setdefault(column, []).append(cost)

    def set_copies(self, row: str, copies: float) -> None:
        """For a row whose work is not done once on each replica."""
        self._copies[row] = copies

    def set_idle_load(self, column: Column, load: float) -> None:
        self._idle_loads.setdefault(column, load)

    @contextlib.contextmanager
    def record_failure(self, row: str, column: Column) -> Iterator[None]:
        """The run goes on with the next cell."""
        try:
            yield
        except (OSError, RowError, subprocess.TimeoutExpired) as error:
            self._turns.setdefault(row, {})
            self.failures[row, column] = " ".join(str(error).split())
            print(f"FAILED: {row} on {name_column(column)}: {error}", file=sys.stderr)

    def _find_median(self, row: str, column: Column) -> Cost | None:
        if (row, column) in self.failures or not (turns := self._turns[row].get(column)):
            return None
        figures = ((it.micros, it.written_bytes, it.tool_micros) for it in turns)
        return Cost(*map(statistics.median, zip(*figures, strict=True)))

    def _find_gap(self, row: str) -> float | None:
        """The worst column of the last build."""
        valkey = self._find_median(row, VALKEY)
        costs = [
            cost.micros / self._copies.get(row, column.setup.replicas)
            for column in self._columns
            if column.number == self._columns[-1].number and (cost := self._find_median(row, column))
        ]
        return max(costs) / max(valkey.micros, MIN_VALKEY_MICROS) if valkey and costs else None

    def find_gaps(self) -> dict[str, float]:
        return {row: gap for row in self._turns if (gap := self._find_gap(row)) is not None}

    def _format_cell(self, row: str, column: Column) -> str:
        if not (cost := self._find_median(row, column)):
            return "failed" if (row, column) in self.failures else ""
        text = f"{cost.micros:,.2f}" if cost.micros < 10 else f"{cost.micros:,.0f}"
        if cost.tool_micros:
            text += f" + {cost.tool_micros:,.1f}"
        if cost.written_bytes >= 1:
            text += f" ({cost.written_bytes:,.0f} B)"
        first = next((it for it in self._columns if it.setup == column.setup), column)
        if first != column and (old := self._find_median(row, first)) and old.micros:
            text += f" ×{cost.micros / old.micros:.2f}"
        return text

    def print_table(self) -> None:
        columns, gaps = [VALKEY, *self._columns], {row: self._find_gap(row) for row in self._turns}
        print("| row | gap |", " | ".join(map(name_column, columns)), f"|\n{'|---' * (len(columns) + 2)}|")
        for row, gap in sorted(gaps.items(), key=lambda it: float("inf") if it[1] is None else it[1], reverse=True):
            cells = ["" if gap is None else f"{gap:,.1f}", *(self._format_cell(row, it) for it in columns)]
            print(f"| {row} |", " | ".join(cells), "|")
        print("\n- A cell has the servers' CPU time in µs, after `+` that of `coronet`, and the servers' disk bytes.")
        print("- The gap is the servers' CPU time per running replica over Valkey's, in the worst column.")
        if builds := {it.number: it.build for it in self._columns if it.number}:
            names = "; ".join(f"build {number} is {build}" for number, build in builds.items())
            print(f"- The gap is that of the last build, and × compares with the first: {names}.")
        if known := list(self.find_gaps().values()):
            counts = f"{sum(it > 3 for it in known)} are above 3, and {sum(it > 10 for it in known)} above 10"
            print(f"- The median of {len(known)} gaps is {statistics.median(known):.1f}; {counts}.")
        loads = "; ".join(f"{name_column(it)}: {load * 1000:.1f}" for it, load in self._idle_loads.items())
        print(f"- Idle CPU time in ms per second, which the cells exclude: {loads}.")
        ticks = [new - old for old, new in zip(self._start_ticks, read_cpu_ticks(), strict=True)]
        print(f"- Steal: {100 * ticks[-1] / max(sum(ticks), 1):.1f} % of the machine's CPU time.")
        for (row, column), reason in self.failures.items():
            print(f"- Failed: {row} on {name_column(column)}: {reason}")
