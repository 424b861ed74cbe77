"""The cycle of read, merge and write."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress

from ..errors import CoronetError, ErrorCode
from ..options import RequestOptions
from ..responses import GetResponse, ReplyFlags, Sibling
from .call import add_jitter

Merge = Callable[[list[Sibling]], bytes | str | None]

# Siblings left after this many writes are merged by the next update.
_MAX_UPDATE_ROUNDS = 8
_INITIAL_CONFLICT_BACKOFF = 0.002
# The context no longer fits, or the write would leave too many or too large siblings.
_CONFLICTS = (ErrorCode.BAD_CONTEXT, ErrorCode.INVALID_ARGUMENT)


class Update:
    """Decides after each read whether to write. Errors after a write are `possibly_applied`."""

    def __init__(
        self, merge: Merge, options: RequestOptions, fetch_w: Callable[[], Awaitable[str | None]]
    ) -> None:
        if "token" in options or "context" in options:
            raise TypeError("update sets token and context for each write: omit them")
        self._merge = merge
        self._fetch_w = fetch_w
        self._read_options = options.copy()
        if options.get("w") == "available":
            self._read_options.setdefault("r", "available")
        # Set while no replica has confirmed that the key has no value.
        self._refusal: CoronetError | None = None
        self._rounds = 0
        self._has_written = False

    def merge_siblings(self, current: GetResponse) -> bytes | str | None:
        """Returns the value to write, or `None` if the update is complete."""
        if self._has_written and (len(current.siblings) <= 1 or self._rounds >= _MAX_UPDATE_ROUNDS):
            return None
        value = self._merge(current.siblings)
        if value is None and self._refusal:
            raise self._refusal
        return value

    async def read_key(
        self, get: Callable[..., Awaitable[GetResponse]], key: bytes | str
    ) -> GetResponse:
        """If only fallback replicas without a copy can be reached, the key counts as empty."""
        self._refusal = None
        try:
            return await self._read_like_write(get, key)
        except CoronetError as error:
            error.possibly_applied |= self._has_written
            if self._has_written or error.code != ErrorCode.NOT_ENOUGH_REPLICAS:
                raise
            refusal = error
        with suppress(CoronetError):
            found = await get(key, **{**self._read_options, "r": "available"})
            if found.info.acks == 0:
                self._refusal = refusal
                return found
            # A fallback may have received a copy since the first read.
            if ReplyFlags.SLOPPY in found.info.flags:
                return await get(key, **self._read_options)
        raise refusal

    async def _read_like_write(
        self, get: Callable[..., Awaitable[GetResponse]], key: bytes | str
    ) -> GetResponse:
        """Repeats a refused read at the level `available` if the keyspace writes at that level."""
        options = self._read_options
        try:
            return await get(key, **options)
        except CoronetError as error:
            if error.code != ErrorCode.NOT_ENOUGH_REPLICAS or options.get("r") or options.get("w"):
                raise
            with suppress(CoronetError):
                if await self._fetch_w() == "available":
                    found = await get(key, **{**options, "r": "available"})
                    if found.info.acks > 0:
                        return found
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
