"""Executes requests: connects on first use, and runs the attempts of each call."""

import asyncio
import os
from copy import copy
from time import monotonic

from .._core.address import Address
from .._core.call import Call, Failure, Operation
from .._core.clock import ServerClock
from .._core.frame import Reply
from .._core.routing import find_core
from .._core.settings import ClientSettings
from ..errors import (
    ClientClosedError,
    ConnectionLostError,
    CoronetError,
    ErrorCode,
    create_server_error,
)
from .cluster import Cluster, connect_cluster
from .link import Link
from .node import Node

_FULL_LINK_TEXT = "other requests of this client fill its connection: retry later, or send fewer"


class Session:
    """Shared by the clients of all keyspaces."""

    def __init__(self, seeds: list[Address], settings: ClientSettings) -> None:
        self._clock = ServerClock()
        self._seeds = seeds
        self._settings = settings
        self._cluster: Cluster | None = None
        self._connecting = asyncio.Lock()
        self._connect_error: CoronetError | None = None
        self._owner: tuple[int, asyncio.AbstractEventLoop] | None = None
        self._is_closed = False

    async def ensure_cluster(self) -> Cluster:
        self._check_usable()
        if self._cluster:
            return self._cluster
        earlier_error = self._connect_error
        async with self._connecting:
            self._check_usable()
            if self._cluster is None:
                # Waiting requests share one failure; otherwise their timeouts would add up.
                if self._connect_error and self._connect_error is not earlier_error:
                    raise copy(self._connect_error)
                try:
                    self._cluster = await connect_cluster(self._seeds, self._settings)
                except CoronetError as error:
                    self._connect_error = error
                    raise
            return self._cluster

    def _check_usable(self) -> None:
        if self._is_closed:
            raise ClientClosedError("the client is closed: create another one")
        caller = (os.getpid(), asyncio.get_running_loop())
        self._owner = self._owner or caller
        if self._owner != caller:
            raise ClientClosedError("the client belongs to another event loop: create one per loop")

    async def run_operation(self, operation: Operation) -> Reply:
        cluster = await self.ensure_cluster()
        call = Call(operation, self._settings, self._clock, monotonic())
        tried: list[str] = []
        refused: list[str] = []
        router = cluster.router
        max_wait = self._settings.attempt_timeout
        can_fail_over = operation.target.core is None

        def has_alternative() -> bool:
            return router.has_alternative(operation.target, tried, monotonic())

        if can_fail_over and router.is_of_minority():
            # A node that is cut off would serve watches and small quorums from what it has.
            await cluster.probe_suspects(
                max_wait / 8, call.deadline, lambda: not router.is_of_minority()
            )
        while True:
            node = cluster.choose_node(operation.target, tried)
            tried.append(node.id)
            deadline = call.begin_attempt(has_alternative(), monotonic())
            try:
                self._check_usable()
                return await _run_attempt(call, cluster, node, deadline, self._settings)
            except CoronetError as error:
                failure = call.record_failure(error)
                if failure is Failure.NODE_FAILED:
                    is_lost = isinstance(error, ConnectionLostError)
                    router.record_failure(node.id, monotonic(), has_lost_connection=is_lost)
                    cluster.refresh_if_stale(None, is_outdated=True)
                elif failure is Failure.NODE_REFUSED and can_fail_over and call.has_retries():
                    refused.append(node.id)
                    if not has_alternative():
                        await cluster.probe_suspects(max_wait, call.deadline, has_alternative)
                    call.set_alternative(has_alternative())
                    if not has_alternative() and router.can_overrule(refused):
                        failure = Failure.TRANSIENT
                delay = call.plan_retry(failure, error, monotonic())
            await asyncio.sleep(delay)

    async def close(self) -> None:
        self._is_closed = True
        async with self._connecting:
            if self._cluster:
                await self._cluster.close()


async def _take_turn(call: Call, link: Link, deadline: float, settings: ClientSettings) -> float:
    """Waits for the node's clock and the link. Returns the new deadline of the attempt.

    Stays in line while the node replies: a crowd that began anew would block the event loop.
    """
    needs_clock = call.is_write and link.needs_clock()
    if link.has_room() and not needs_clock:
        await link.take_turn()
        return call.extend_attempt(0, monotonic())
    loop, began = asyncio.get_running_loop(), monotonic()
    is_replying = False
    timer: asyncio.TimerHandle

    def check_node() -> None:
        nonlocal is_replying, timer
        now = monotonic()
        is_replying = link.has_received_since(call.compute_silence_start(now))
        until = min(call.limit_wait(), now + deadline - began) if is_replying else deadline
        if now < until:
            timer = loop.call_later(until - now, check_node)
        else:
            timeout.reschedule(loop.time())

    timer = loop.call_later(min(call.limit_wait(), deadline) - began, check_node)
    try:
        async with asyncio.timeout(None) as timeout:
            if needs_clock:
                await link.refresh_clock(settings)
            await link.take_turn()
    except TimeoutError:
        if is_replying:
            raise create_server_error(ErrorCode.BUSY, _FULL_LINK_TEXT) from None
        raise
    finally:
        timer.cancel()
    now = monotonic()
    return call.extend_attempt(now - began, now)


async def _run_attempt(
    call: Call, cluster: Cluster, node: Node, deadline: float, settings: ClientSettings
) -> Reply:
    target = call.operation.target
    core = target.core
    if core is None:
        core = find_core(target.partition, cluster.layout.partitions, node.cores)
    try:
        async with asyncio.timeout(deadline - monotonic()):
            link = await node.ensure_link(core)
        deadline = await _take_turn(call, link, deadline, settings)
        reply = await link.send_frame(
            lambda number: call.encode_attempt(number, cluster.epoch, link.clock, monotonic()),
            deadline,
        )
    except TimeoutError:
        raise node.record_timeout() from None
    reply.node = link.layout.node
    cluster.refresh_if_stale(node, is_outdated=reply.header.epoch > cluster.epoch)
    call.observe_reply(reply, link.clock, monotonic())
    return reply
