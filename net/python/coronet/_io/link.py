"""One pipelined connection to a data core. It knows nothing of keys or retries."""

import asyncio
import ssl
import time
from collections.abc import Callable
from ipaddress import ip_address
from math import inf
from time import monotonic
from typing import NamedTuple, cast

from .._core.address import Address
from .._core.clock import ClockReading, NodeClock
from .._core.frame import ANY_CORE, Reply, ReplyReader, Request, RequestHeader, encode_request
from .._core.layout import Layout, decode_layout
from .._core.requests import build_hello
from .._core.settings import ClientSettings
from ..errors import ConnectError, ConnectionLostError, CoronetError, ErrorCode, create_server_error
from ..tls import TlsFiles
from .tls_failure import describe_tls_failure

# More output is written at once, without waiting for the requests of other tasks.
_MAX_UNFLUSHED_BYTES = 64 << 10
# Encoding blocks the event loop. After so much, further requests wait until it has read replies.
_MAX_BURST_BYTES = 1 << 20


class _PendingRequest(NamedTuple):
    reply: asyncio.Future[Reply | None]
    """`None` if the connection closed first."""
    queued_at: float


def _expire(reply: asyncio.Future[Reply | None]) -> None:
    if not reply.done():
        reply.set_exception(TimeoutError())


class Link(asyncio.Protocol):
    """Created by `open_link`."""

    layout: Layout
    clock: NodeClock
    _transport: asyncio.Transport

    def __init__(self, address: Address) -> None:
        self.is_open = True
        self._address = address
        self._loop = asyncio.get_running_loop()
        self._reader = ReplyReader()
        self._output = bytearray()
        self._pending: dict[int, _PendingRequest] = {}
        # HELLO gets id 0, under which a node also refuses a connection.
        self._next_id = 0
        self._permits = asyncio.Semaphore(1)
        self._reading_clock = asyncio.Lock()
        self._writable = asyncio.Event()
        self._writable.set()
        self._is_paused = False
        self._burst_bytes = 0
        self._received_at = monotonic()
        self._close_cause: Exception | None = None

    async def exchange_hello(self, core: int, settings: ClientSettings) -> None:
        if settings.user is not None and settings.tls is None and not self._is_loopback():
            text = f"a password is sent to {self._address} only over TLS: set tls"
            raise create_server_error(ErrorCode.UNAUTHENTICATED, text)
        try:
            self.layout = decode_layout(await self.send_request(build_hello(core, settings)))
        except ConnectionLostError:
            cause = self._close_cause
            if isinstance(cause, CoronetError):
                raise cause from None
            # In TLS 1.3, a node refuses a certificate after the client has finished its handshake.
            if isinstance(cause, ssl.SSLError):
                text = f"TLS: {describe_tls_failure(cause)}"
                raise create_server_error(ErrorCode.UNAUTHENTICATED, text) from cause
            raise
        self.layout.require_features()
        self._set_clock(self.layout)
        self._reader.max_reply = self.layout.limits.max_reply
        self._permits = asyncio.Semaphore(
            max(1, min(settings.max_in_flight, self.layout.in_flight))
        )

    def needs_clock(self) -> bool:
        return self.clock.is_outdated(monotonic(), time.time())

    async def refresh_clock(self, settings: ClientSettings) -> None:
        """Repeats HELLO. Concurrent writes share one reading."""
        known = self.clock
        async with self._reading_clock:
            if self.clock is known:
                reply = await self.send_request(build_hello(ANY_CORE, settings))
                self._set_clock(decode_layout(reply))

    def _set_clock(self, hello: Layout) -> None:
        reading = ClockReading(hello.clock_us, monotonic())
        self.clock = NodeClock(reading, time.time())

    def _is_loopback(self) -> bool:
        peer = self._transport.get_extra_info("peername")
        if peer is None:
            raise self._describe_loss()
        return ip_address(peer[0]).is_loopback

    async def send_request(self, request: Request) -> Reply:
        await self.take_turn()
        return await self.send_frame(
            lambda request_id: encode_request(request, RequestHeader(request_id))
        )

    def has_room(self) -> bool:
        return self._writable.is_set() and not self._permits.locked()

    def has_received_since(self, start: float) -> bool:
        return self._received_at > start

    async def take_turn(self) -> None:
        """Waits for room and a permit. `send_frame` must follow at once."""
        await self._permits.acquire()
        try:
            while not self._writable.is_set():
                await self._writable.wait()
        except BaseException:
            self._permits.release()
            raise

    async def send_frame(self, encode: Callable[[int], bytes], deadline: float = inf) -> Reply:
        """Calls `encode` with the request id once the request can no longer be withdrawn.

        Raises `TimeoutError` at the deadline, unless the reply waits for a busy event loop.
        The permit is held until the reply arrives, even if the caller is canceled: the node still
        counts the request as in flight.
        """
        try:
            if not self.is_open:
                raise self._describe_loss()
            frame = encode(self._next_id)
        except BaseException:
            self._permits.release()
            raise
        pending = self._queue_frame(frame)
        timer = self._loop.call_later(deadline - monotonic(), _expire, pending)
        try:
            reply = await pending
        finally:
            timer.cancel()
        if reply is None:
            raise self._describe_loss()
        return reply

    def _queue_frame(self, frame: bytes) -> asyncio.Future[Reply | None]:
        pending = _PendingRequest(self._loop.create_future(), monotonic())
        self._pending[self._next_id] = pending
        self._reader.expect_reply(self._next_id)
        self._next_id += 1
        is_first = not self._output
        self._output += frame
        if len(self._pending) == 1 or len(self._output) > _MAX_UNFLUSHED_BYTES:
            self._flush_output()
        elif is_first:
            # Lets all ready tasks add their requests, so that one write carries them.
            # A timer runs after the next read: a write that fails would discard a dismissal.
            self._loop.call_later(0, self._flush_output)
        self._burst_bytes += len(frame)
        if self._burst_bytes >= _MAX_BURST_BYTES:
            self._writable.clear()
            self._loop.call_later(0, self._end_burst)
        return pending.reply

    def _end_burst(self) -> None:
        self._burst_bytes = 0
        if not self._is_paused:
            self._writable.set()

    def _flush_output(self) -> None:
        if self._output and not self._transport.is_closing():
            self._transport.write(self._output)
        self._output = bytearray()

    def _finish_request(self, request_id: int, reply: Reply | None) -> None:
        pending = self._pending.pop(request_id)
        self._permits.release()
        if not pending.reply.done():
            pending.reply.set_result(reply)

    def _describe_loss(self) -> ConnectionLostError:
        cause = f": {self._close_cause}" if self._close_cause else ""
        return ConnectionLostError(f"connection to {self._address} closed before the reply{cause}")

    def close_if_stalled(self, timeout: float) -> None:
        """Stalled: nothing arrived for `timeout` while a request was pending for as long."""
        oldest = next(iter(self._pending.values()), None)
        if oldest and monotonic() - max(oldest.queued_at, self._received_at) >= timeout:
            self.close()

    def close(self, cause: Exception | None = None) -> None:
        if self.is_open:
            self.connection_lost(cause)
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_open = False
        self._close_cause = self._close_cause or exc
        self._writable.set()
        for request_id in list(self._pending):
            self._finish_request(request_id, None)

    def data_received(self, data: bytes) -> None:
        self._received_at = monotonic()
        self._reader.append_input(data)
        try:
            while self.is_open and (reply := self._reader.take_reply()):
                if reply.is_dismissal():
                    for request_id in list(self._pending):
                        self._finish_request(request_id, reply)
                    self.close()
                else:
                    self._finish_request(reply.header.request_id, reply)
        except CoronetError as error:
            self.close(error)

    def eof_received(self) -> None:
        self.close()

    def pause_writing(self) -> None:
        self._is_paused = True
        self._writable.clear()

    def resume_writing(self) -> None:
        self._is_paused = False
        self._writable.set()


async def open_link(address: Address, core: int, settings: ClientSettings) -> Link:
    loop = asyncio.get_running_loop()
    tls = settings.tls.load_context() if isinstance(settings.tls, TlsFiles) else settings.tls
    try:
        async with asyncio.timeout(settings.connect_timeout):
            _, link = await loop.create_connection(
                lambda: Link(address), address.host, address.port, ssl=tls
            )
            try:
                await link.exchange_hello(core, settings)
            except BaseException:
                link.close()
                raise
    except (OSError, UnicodeError) as error:
        raise ConnectError(f"cannot connect to {address}: {_describe_cause(error)}") from error
    except CoronetError as error:
        if error.code == ErrorCode.UNAUTHENTICATED:
            error.args = (f"{error} (at {address})",)
        raise
    return link


def _describe_cause(error: Exception) -> str:
    if isinstance(error, ConnectionRefusedError):
        return "connection refused: check the address, or start a node with `coronetd dev`"
    if isinstance(error, TimeoutError):
        return "no reply: check the address, or raise connect_timeout"
    if isinstance(error, ssl.SSLError):
        return describe_tls_failure(error)
    return str(error) or type(error).__name__
