"""Whether this client reaches a node that the topology reports as down."""

from math import inf

_MIN_PROBE_INTERVAL = 0.2
# Seconds for which a response counts.
_RESPONSE_MAX_AGE = 1.0


class Probe:
    """The TOPOLOGY requests to one node, one at a time."""

    def __init__(self) -> None:
        self._started_at = -inf
        self._due_at = -inf
        self._known_until = -inf
        self._has_responded = False

    def start_if_due(self, now: float) -> bool:
        """Returns whether the caller has to run a probe and `finish` it."""
        if now < self._due_at:
            return False
        self._started_at, self._due_at = now, inf
        return True

    def finish(self, has_responded: bool, now: float) -> None:
        # A failure counts for twice the time that it took, so that requests do not wait for a
        # silent node again while the next probe runs.
        max_age = _RESPONSE_MAX_AGE if has_responded else 2 * (now - self._started_at)
        self._has_responded = has_responded
        self._known_until = now + max_age
        self._started_at, self._due_at = -inf, now + _MIN_PROBE_INTERVAL

    def has_responded(self, now: float) -> bool:
        return self._has_responded and now < self._known_until

    def is_awaited(self, max_wait: float, now: float) -> bool:
        """Nothing is known of the node, and a probe has run for less than `max_wait`."""
        return self._known_until <= now < self._started_at + max_wait
