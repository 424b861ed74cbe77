"""The event loop behind a blocking client."""

import asyncio
import os
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from ..errors import ClientClosedError

T = TypeVar("T")
Cleanup = Callable[[], Awaitable[None]]


class LoopThread:
    """Starts on first use, so that an unused client survives `fork`.

    Ends with `cleanup` when it is closed or garbage collected.
    """

    def __init__(self, cleanup: Cleanup) -> None:
        self._cleanup = cleanup
        self._lock = threading.Lock()
        self._worker: _Worker | None = None
        self._is_closed = False

    def run_coroutine(self, coroutine: Coroutine[Any, Any, T]) -> T:
        if self._is_inherited():
            coroutine.close()
            raise ClientClosedError("the client was used before fork: create one in each process")
        with self._lock:
            if self._is_closed:
                coroutine.close()
                raise ClientClosedError("the client is closed: create another one")
            if self._worker is None:
                worker = _Worker(self._cleanup)
                worker.start()
                # The application's own exit handlers may still send requests.
                weakref.finalize(self, worker.request_stop).atexit = False
                self._worker = worker
            future = asyncio.run_coroutine_threadsafe(coroutine, self._worker.loop)
        try:
            return future.result()
        finally:
            # Ends the retries of a request that KeyboardInterrupt has abandoned.
            future.cancel()

    def close(self) -> None:
        if self._is_inherited():
            return
        with self._lock:
            self._is_closed = True
            if self._worker:
                self._worker.request_stop()
                self._worker.join()

    def _is_inherited(self) -> bool:
        """A forked process has the sockets of its parent, but not the thread."""
        return self._worker is not None and self._worker.pid != os.getpid()


class _Worker(threading.Thread):
    def __init__(self, cleanup: Cleanup) -> None:
        super().__init__(name="coronet", daemon=True)
        self.pid = os.getpid()
        self.loop = asyncio.new_event_loop()
        self._cleanup = cleanup
        self._stop_requested = asyncio.Event()

    def run(self) -> None:
        self.loop.run_until_complete(self._serve_requests())
        self.loop.close()

    def request_stop(self) -> None:
        if self.pid == os.getpid() and not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self._stop_requested.set)

    async def _serve_requests(self) -> None:
        await self._stop_requested.wait()
        await self._cleanup()
        # Running requests end with an error of their own, which says whether they were applied.
        while running := asyncio.all_tasks() - {asyncio.current_task()}:
            await asyncio.wait(running)
