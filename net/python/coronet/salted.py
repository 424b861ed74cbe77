"""A key that is written more often than one core can handle."""

from ._native import Blocking, SaltedRequests
from ._runners import LoopRunner, run_update
from .responses import GetResponse, Merge, PutResponse, Sibling


class SaltedKey:
    """From `Client.salted`. Writes rotate over the keys `key#0`, `key#1`, …; reads fetch all.

    All clients must use the same number of salts.
    """

    def __init__(self, runner: Blocking, requests: SaltedRequests) -> None:
        self._runner = runner
        self._requests = requests

    def put(self, value: bytes | str) -> PutResponse:
        """Replaces the value of the next salt."""
        return self._runner.run(self._requests.put(value))

    def update(self, merge: Merge) -> GetResponse:
        """Updates the next salt: `merge` sees only its siblings."""
        return run_update(self._runner, self._requests.start_update(), merge)

    def get(self) -> bytes | None:
        """Returns the value that was written last."""
        return self._runner.run(self._requests.get())

    def siblings(self) -> list[Sibling]:
        """Returns the values of all salts, the oldest first."""
        return self._runner.run(self._requests.siblings())

    def delete(self) -> None:
        """Deletes the salts one at a time. Until it succeeds, reads may return older values."""
        self._runner.run(self._requests.delete())


class AsyncSaltedKey:
    """`SaltedKey` for an `AsyncClient`."""

    def __init__(self, runner: LoopRunner, requests: SaltedRequests) -> None:
        self._runner = runner
        self._requests = requests

    async def put(self, value: bytes | str) -> PutResponse:
        return await self._runner.run(self._requests.put(value))

    async def update(self, merge: Merge) -> GetResponse:
        return await self._runner.run_update(self._requests.start_update(), merge)

    async def get(self) -> bytes | None:
        return await self._runner.run(self._requests.get())

    async def siblings(self) -> list[Sibling]:
        return await self._runner.run(self._requests.siblings())

    async def delete(self) -> None:
        await self._runner.run(self._requests.delete())
