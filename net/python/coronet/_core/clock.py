"""The servers' clocks, as this client knows them. The client's own wall clock is never used."""

from typing import NamedTuple

# Largest accepted lead of a write's timestamp; the clocks of healthy nodes differ by less.
_MAX_LEAD_MICROS = 1_000_000
_HLC_COUNTER_BITS = 12


class ClockReading(NamedTuple):
    """A clock showed at least `micros` since 1970 at the instant `at`."""

    micros: int
    at: float

    def estimate_time(self, at: float) -> int:
        return max(0, self.micros + int((at - self.at) * 1e6))


class ServerClock:
    """The latest time that any node has reported, plus the time elapsed since.

    A write is therefore never sent with an earlier time than a write that this client knows of.
    """

    def __init__(self) -> None:
        self._latest: ClockReading | None = None

    def estimate_time(self, at: float) -> int:
        return self._latest.estimate_time(at) if self._latest else 0

    def observe_reading(self, reading: ClockReading) -> None:
        if reading.micros > self.estimate_time(reading.at):
            self._latest = reading

    def observe_write(self, hlc: int, now: float) -> None:
        micros = hlc >> _HLC_COUNTER_BITS
        if micros <= self.estimate_time(now) + _MAX_LEAD_MICROS:
            self.observe_reading(ClockReading(micros, now))
