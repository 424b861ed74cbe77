"""The client's estimates of the nodes' clocks.

Each connection has its own reading, so a wrong clock affects only the requests to its node.
The client's wall clock only reveals a suspend, during which its monotonic clock stops.
"""

from math import inf
from typing import NamedTuple

# The clocks of healthy nodes differ by less.
_MAX_SKEW_MICROS = 1_000_000
# A reading is outdated once the client's two clocks have moved so many seconds apart.
_MAX_DIVERGENCE = 0.1
# Limits the readings that timestamps cause: a hybrid clock can stay ahead for hours.
_DOUBTED_MAX_AGE = 1.0
_MAX_CLOCK_GROUPS = 4
_HLC_COUNTER_BITS = 12


class ClockReading(NamedTuple):
    """A clock showed at least `micros` since 1970 at the instant `at`."""

    micros: int
    at: float

    def estimate_time(self, at: float) -> int:
        return max(0, self.micros + int((at - self.at) * 1e6))

    def agrees_with(self, other: "ClockReading") -> bool:
        return abs(self.estimate_time(other.at) - other.micros) <= _MAX_SKEW_MICROS


class NodeClock:
    """The clock of a node according to its latest reply to HELLO on one connection."""

    def __init__(self, reading: ClockReading, own_wall_time: float) -> None:
        self.reading = reading
        self._own_offset = own_wall_time - reading.at
        self._valid_until = inf

    def is_outdated(self, now: float, own_wall_time: float) -> bool:
        divergence = abs(own_wall_time - now - self._own_offset)
        return now >= self._valid_until or divergence > _MAX_DIVERGENCE

    def doubt(self) -> None:
        """The timestamp of a write does not fit the reading."""
        self._valid_until = min(self._valid_until, self.reading.at + _DOUBTED_MAX_AGE)

    def refute(self) -> None:
        """The node has refused a write as too old."""
        self._valid_until = -inf


class ServerClock:
    """The latest time in each group of clocks that agree.

    Within a group, a write is never sent with an earlier time than one that this client knows of.
    """

    def __init__(self) -> None:
        self._groups: list[ClockReading] = []

    def observe_reading(self, reading: ClockReading) -> ClockReading:
        """Advances the group of the reading, and returns its latest time."""
        latest = reading
        others = []
        for group in self._groups:
            if not group.agrees_with(reading):
                others.append(group)
            elif group.estimate_time(latest.at) > latest.micros:
                latest = group
        self._groups = [latest, *others][:_MAX_CLOCK_GROUPS]
        return latest

    def observe_write(self, hlc: int, node: NodeClock, now: float) -> None:
        timestamp = ClockReading(hlc >> _HLC_COUNTER_BITS, now)
        if node.reading.agrees_with(timestamp):
            self.observe_reading(timestamp)
        else:
            node.doubt()
