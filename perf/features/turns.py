"""Fills the keys of a row, and measures one turn of its requests."""

import itertools
import sys
import time
from dataclasses import replace

import via_resp
from commands import SCRIPTS, Wear
from data import Content, Slot, list_filling_commands
from rows import Pace, Row
from store import Cost, RowError, Store

# The warm-up tells how many waves fit into this time.
TURN_SECONDS = 0.15
MAX_TURN_REQUESTS = 4096
# Requests that are not pipelined: per turn, and per request of the size's wave.
MAX_LONE_REQUESTS, LONE_REQUESTS_PER_WIDTH = 128, 8
MAX_SETTLE_SECONDS = 2
LOAD_NUMBERS = itertools.count()


def count_uses(row: Row) -> int:
    match row.command.wear:
        case Wear.NONE:
            return sys.maxsize
        case Wear.GRADUAL:
            return max(row.size.members // 10, row.size.value_bytes // 100, 1)
        case Wear.AT_ONCE:
            return 1


class Load:
    """One row on one store. Creating it sends the warm-up."""

    def __init__(self, row: Row, store: Store) -> None:
        self._row, self._store = row, store
        self._prefix = f"r{next(LOAD_NUMBERS):05}"
        self._uses = count_uses(row)
        self._sent = 0
        size = row.size
        self._key_count = size.key_count if row.pace is Pace.PIPELINED else min(size.key_count, MAX_LONE_REQUESTS)
        if store.is_valkey:
            # KEYS would also visit the keys of earlier rows.
            via_resp.call_once(store, "FLUSHALL")
        if "$sha_" in row.command.template:
            via_resp.send_all(store, [["SCRIPT", "LOAD", text] for text in SCRIPTS.values()], 1)
        slots = self._take_slots(row.width)
        started = time.monotonic()
        with row.prepare(store, slots) as send:
            send()
        waves = min(max(int(TURN_SECONDS / (time.monotonic() - started)), 1), MAX_TURN_REQUESTS // row.width)
        lone_requests = min(LONE_REQUESTS_PER_WIDTH * size.width, MAX_LONE_REQUESTS)
        requests = waves * row.width if row.pace is Pace.PIPELINED else lone_requests
        self._turn_requests = min(requests, self._key_count * self._uses)

    def take_turn(self) -> Cost:
        with self._row.prepare(self._store, self._take_slots(self._turn_requests)) as send:
            self._store.settle(MAX_SETTLE_SECONDS)
            return self._store.measure(send, self._turn_requests)

    def _take_slots(self, count: int) -> list[Slot]:
        slots = []
        for number in range(self._sent, self._sent + count):
            lap, position = divmod(number, self._key_count)
            generation, use = divmod(lap, self._uses)
            slots.append(Slot(f"{self._prefix}:{generation}:{position}:", self._row.size, use))
        self._sent += count
        content, unused = self._row.command.content, [it for it in slots if it.use == 0]
        if content is Content.SIBLINGS:
            unused = self._add_contexts(unused)
        commands = [command for slot in unused for command in list_filling_commands(content, slot)]
        via_resp.send_all(self._store, commands, self._row.size.width * self._row.size.keys_per_request)
        return self._add_contexts(slots) if self._row.needs_context else slots

    def _add_contexts(self, slots: list[Slot]) -> list[Slot]:
        def add_context(slot: Slot) -> Slot:
            match reply := via_resp.call(connection, "CORONET.GET", slot.key):
                case [bytes(context), *_]:
                    return replace(slot, context=context.decode())
            raise RowError(f"unexpected reply {reply!r:.200}")

        if self._store.is_valkey:
            return slots
        with via_resp.connect(self._store) as connection:
            return [add_context(it) for it in slots]
