"""The cycle of read, merge and write."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ..errors import CoronetError, ErrorCode
from ..options import RequestOptions
from ..responses import GetResponse, Sibling
from .call import add_jitter

Merge = Callable[[list[Sibling]], bytes | str | None]

# Siblings left after this many writes are merged by the next update.
_MAX_UPDATE_ROUNDS = 8
_INITIAL_CONFLICT_BACKOFF = 0.002
# The context no longer fits, or the write would leave too many or too large siblings.
_CONFLICTS = (ErrorCode.BAD_CONTEXT, ErrorCode.INVALID_ARGUMENT)


class Update:
    """Decides after each read whether to write. Errors after a write are `possibly_applied`."""

    def __init__(self, merge: Merge, options: RequestOptions) -> None:
        if "token" in options or "context" in options:
            raise TypeError("update sets token and context for each write: omit them")
        self._merge = merge
        self._rounds = 0
        self._has_written = False

    def merge_siblings(self, current: GetResponse) -> bytes | str | None:
        """Returns the value to write, or `None` if the update is complete."""
        if self._has_written and (len(current.siblings) <= 1 or self._rounds >= _MAX_UPDATE_ROUNDS):
            return None
        return self._merge(current.siblings)

    @contextmanager
    def track_read(self) -> Iterator[None]:
        try:
            yield
        except CoronetError as error:
            error.possibly_applied |= self._has_written
            raise

    @contextmanager
    def track_write(self) -> Iterator[None]:
        """Suppresses a refusal that another round can resolve."""
        try:
            yield
            self._has_written = True
        except CoronetError as error:
            is_conflict = error.code in _CONFLICTS and not error.possibly_applied
            if not is_conflict or self._rounds >= _MAX_UPDATE_ROUNDS:
                error.possibly_applied |= self._has_written
                raise
        self._rounds += 1

    def choose_backoff(self) -> float:
        """Doubles from the second write on, so that colliding clients separate."""
        if self._rounds < 2:
            return 0
        return add_jitter(_INITIAL_CONFLICT_BACKOFF * (1 << (self._rounds - 2)))
