"""Checks the history of plain requests beside rounds, where a key is no register because it can have siblings.

A write has *ended* with its reply, and a round's write also with that of the first round that shows it. A write
that is in doubt otherwise never ends. A *view* is what a read or a failed condition has found, or what an applied
conditional write has expected. The rules, for strict majorities:

1. Each value of a view comes from a write that has begun, and was neither refused nor failed.
2. A view has no value whose write had ended before another write began, if that one ended before the view began.
3. A view has the value of each write that ended before it began, unless a chain of writes can have replaced it.
4. Rounds leave one value, so a view has at most one of theirs, and at most one conditional write replaces it.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import accumulate

from workload import Operation

NEVER = 1 << 63
PLAIN_REQUESTS = ("get", "write")
"""A deletion among them is a round only while it reaches a majority."""


def split_values(joined: str) -> set[str]:
    return set(joined.split("+")) - {""}


def list_values(view: Operation) -> set[str]:
    return split_values(view.expected if view.outcome == "applied" else view.found)


def select_later(first: Operation, second: Operation) -> Operation:
    return first if first.start > second.start else second


class KeyHistory:
    def __init__(self, history: list[Operation]) -> None:
        writes = [replace(op) for op in history if op.outcome == "applied"]
        writes += [replace(op, end=NEVER) for op in history if op.outcome == "unknown"]
        self._puts = {op.value: op for op in writes if op.value}
        self._deletions = [op for op in writes if not op.value]
        self._round_values = {value for value, op in self._puts.items() if op.request not in PLAIN_REQUESTS}
        self._views = [op for op in history if op.outcome in ("read", "failed")]
        self._views += [op for op in history if op.outcome == "applied" and op.request == "write_if"]
        for view in self._views:
            if view.request not in PLAIN_REQUESTS:
                for value in list_values(view) & self._round_values:
                    self._puts[value].end = min(self._puts[value].end, view.end)
        self._writes = sorted(writes, key=lambda op: op.end)
        self._ends = [op.end for op in self._writes]
        self._last_begun = list(accumulate(self._writes, select_later))

    def find_violations(self) -> Iterator[str]:
        for view in self._views:
            yield from (f"{violation}\n  in {view}" for violation in self._check_view(view))
        successors: dict[str, Operation] = {}
        for op in self._writes:
            if op.end != NEVER:
                for value in split_values(op.expected) & self._round_values:
                    if successors.setdefault(value, op) is not op:
                        yield f"{value} is replaced twice: by {successors[value]}\n  and {op}"

    def _check_view(self, view: Operation) -> Iterator[str]:
        values = list_values(view)
        if unwritten := [it for it in values if it not in self._puts or self._puts[it].start > view.end]:
            yield f"no write explains {unwritten}"
            return
        if len(values & self._round_values) > 1:
            yield "rounds have left siblings"
        ended = bisect_left(self._ends, view.start)
        if not ended:
            return
        last = self._last_begun[ended - 1]
        shown = [self._puts[value] for value in values]
        yield from (f"{put.value} is stale after {last}" for put in shown if put.end < last.start)
        # Redis shows only the newest sibling.
        if view.request == "redis_get" and values:
            return
        for put in self._writes[bisect_left(self._ends, last.start) : ended]:
            deletions = (op for op in self._deletions if op.start <= view.end)
            if put.value and not self._can_cover(shown, put) and not self._can_cover(deletions, put):
                yield f"{put} is lost"

    def _can_cover(self, writes: Iterable[Operation], put: Operation) -> bool:
        """Whether one of the writes is `put`, or can have replaced it. A conditional one replaces what it expects."""
        pending = [op for op in writes if op.end >= put.start]
        while pending:
            op = pending.pop()
            if op is put or op.request != "write_if":
                return True
            replaced = (self._puts[value] for value in split_values(op.expected) if value in self._puts)
            pending += [it for it in replaced if it.end >= put.start and it.start < op.start]
        return False


def find_violations(history: Iterable[Operation]) -> list[str]:
    keys = defaultdict(list)
    for op in history:
        keys[op.key].append(op)
    return [violation for ops in keys.values() for violation in KeyHistory(ops).find_violations()]
