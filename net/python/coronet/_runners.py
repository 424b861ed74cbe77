"""Runs the calls of an event loop, and the steps of an update."""

from asyncio import AbstractEventLoop, CancelledError, Future, get_running_loop
from contextlib import suppress
from os import getpid
from typing import Any

from ._native import Background, Blocking, Call, Update
from .errors import ClientClosedError
from .responses import GetResponse, Merge


def run_update(runner: Blocking, start: Call[Update], merge: Merge) -> GetResponse:
    update = runner.run(start)
    while (write := _merge_siblings(update, merge)) is not None:
        update = runner.run(write)
    return update.finish()


def _merge_siblings(update: Update, merge: Merge) -> Call[Update] | None:
    siblings = update.siblings_to_merge()
    value = None if siblings is None else merge(siblings)
    return None if value is None else update.write(value)


def _detach(loop: AbstractEventLoop, background: Background) -> None:
    background.close()
    loop.remove_reader(background)


class LoopRunner:
    """Belongs to the event loop of its first call."""

    def __init__(self) -> None:
        self._loop: AbstractEventLoop | None = None
        self._background: Background | None = None
        self._pid = 0
        self._is_closed = False
        # The calls of one turn of the loop wake the thread once.
        self._queued: list[tuple[Call[Any], Future[Any]]] = []

    def __del__(self) -> None:
        if self._loop and self._background and self._pid == getpid():
            # A closed loop holds nothing.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(_detach, self._loop, self._background)

    async def run[T](self, call: Call[T]) -> T:
        loop = get_running_loop()
        if loop is not self._loop:
            self._attach(loop)
        if not self._queued:
            loop.call_soon(self._start_queued)
        future: Future[T] = loop.create_future()
        self._queued.append((call, future))
        try:
            return await future
        except CancelledError:
            call.cancel()
            raise

    async def run_update(self, start: Call[Update], merge: Merge) -> GetResponse:
        update = await self.run(start)
        while (write := _merge_siblings(update, merge)) is not None:
            update = await self.run(write)
        return update.finish()

    def close(self) -> None:
        self._start_queued()
        # The child of a fork shares the selector with its parent.
        if self._loop and self._background and self._pid == getpid():
            _detach(self._loop, self._background)
        self._loop, self._background, self._is_closed = None, None, True

    def _attach(self, loop: AbstractEventLoop) -> None:
        if self._is_closed:
            raise ClientClosedError("the client is closed")
        if self._loop:
            raise ClientClosedError("the client belongs to another event loop or process")
        self._loop, self._background, self._pid = loop, Background(), getpid()
        loop.add_reader(self._background, self._background.deliver)

    def _start_queued(self) -> None:
        queued, self._queued = self._queued, []
        if self._background:
            self._background.start(queued)
