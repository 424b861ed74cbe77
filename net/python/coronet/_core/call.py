"""One request and its attempts: what each one sends, and whether another follows."""

import os
from dataclasses import dataclass
from enum import Enum, auto
from math import ceil, inf
from random import SystemRandom

from ..errors import ConnectError, CoronetError, ErrorCode, ServerError
from .clock import ClockReading, NodeClock, ServerClock
from .frame import Op, Reply, Request, RequestHeader, encode_request
from .replies import APPLIED, check_status
from .requests import Keyspace
from .routing import Target
from .settings import TOKEN_BYTES, ClientSettings, RequestSettings, encode_quorum

_MIN_BACKOFF = 0.005
_MAX_BACKOFF = 0.5
# A shorter attempt would fail on healthy nodes, which need 100 ms to turn to another replica.
_MIN_ATTEMPT_TIME = 0.2
# A node lets writes from this size on wait for others, so their attempts get more time.
_MIN_LARGE_BYTES = 32 << 10
# Such a write gets a further attempt timeout for so many bytes, or a part of them.
_BYTES_PER_ATTEMPT_TIMEOUT = 512 << 10
# The node gets 1/8 less time, but at most this much less, so that its reply arrives in time.
_MAX_REPLY_RESERVE = 0.05
# Nodes recognize a repeated write for 60 s, and the last attempt takes time.
_MAX_RETRY_AGE = 45.0
_MAX_DEADLINE_MICROS = (1 << 32) - 1
_MAX_EXPIRY_MILLIS = (1 << 64) - 1
# Independent of the application's seed, and different in each forked process.
_RANDOM = SystemRandom()


def add_jitter(delay: float) -> float:
    return delay * _RANDOM.uniform(0.75, 1.25)


def _allow_for_size(size: int, settings: ClientSettings) -> float:
    """The attempt timeout of a large write; zero for a small one."""
    if size < _MIN_LARGE_BYTES:
        return 0
    return settings.attempt_timeout * (1 + ceil(size / _BYTES_PER_ATTEMPT_TIMEOUT))


class Failure(Enum):
    """What a failed attempt means for the next one."""

    PERMANENT = auto()
    TRANSIENT = auto()
    BUSY = auto()
    """Counts as a retry only if the request sets `max_retries`."""
    NODE_FAILED = auto()
    """Retried on another node at once, or on any node after a backoff."""
    NODE_REFUSED = auto()
    """Retried on another node at once; without one, only if the request sets `max_retries`."""
    LATE = auto()
    """A first attempt was too old, and not applied. The next attempt counts as the first."""


@dataclass(slots=True)
class Operation:
    """What the application asked for."""

    request: Request
    target: Target
    keyspace: Keyspace
    options: RequestSettings


@dataclass(slots=True)
class _Attempt:
    deadline: float
    has_alternative: bool = False
    is_sent: bool = False


class Call:
    """Per attempt: `begin_attempt`, `encode_attempt`, and `record_failure` with `plan_retry`."""

    def __init__(
        self, operation: Operation, settings: ClientSettings, clock: ServerClock, now: float
    ) -> None:
        options = operation.options
        self.operation = operation
        self.is_write = operation.request.op in (Op.PUT, Op.DELETE, Op.MUTATE)
        self._clock = clock
        self._attempt_timeout = settings.attempt_timeout
        timeout = settings.request_timeout if options.timeout is None else options.timeout
        self._began = now
        self.deadline = now + timeout
        size = len(operation.request.body) if self.is_write else 0
        # A retry late in the life of its value would be "too old".
        limit = min(timeout, options.ttl or inf) / 2
        # The least time of an attempt, from when it is sent.
        self._min_attempt_time = min(_allow_for_size(size, settings), limit)
        self._usual_start = self.deadline - min(settings.attempt_timeout, timeout / 4)
        # A request that has only waited gives up here: with less time it would likely time out.
        self._latest_start = min(self._usual_start, self.deadline - self._min_attempt_time)
        self._retries_left = (
            settings.max_retries if options.max_retries is None else options.max_retries
        )
        self._header = RequestHeader(
            request_id=0,
            partition=operation.target.partition,
            r=encode_quorum(options.r),
            w=encode_quorum(options.w),
            consistency=options.encode_consistency(),
            explain=options.explain,
            keyspace=operation.keyspace.id,
        )
        if self.is_write:
            token = options.token
            self._header.token = os.urandom(TOKEN_BYTES) if isinstance(token, str) else token
        self._is_repeatable = not self.is_write or options.token is not None
        self._attempt = _Attempt(self.deadline)
        self._first_attempt = ClockReading(0, now)
        self._backoff = _MIN_BACKOFF
        self._is_in_doubt = False
        self._last_server_error: ServerError | None = None

    def begin_attempt(self, has_alternative: bool, now: float) -> float:
        """Returns the attempt's deadline. A stuck node must leave time for another one."""
        deadline = self.deadline
        if has_alternative and self._is_repeatable:
            share = max((deadline - now) / 2, _MIN_ATTEMPT_TIME)
            deadline = min(deadline, now + min(self._attempt_timeout, share))
        self._attempt = _Attempt(deadline, has_alternative)
        return deadline

    def limit_wait(self) -> float:
        """Until when the request waits for a busy node, or behind others of its connection."""
        return self._limit_retries() if self._is_in_doubt else self._latest_start

    def _limit_retries(self) -> float:
        horizon = self._first_attempt.at + _MAX_RETRY_AGE if self._is_in_doubt else inf
        return min(self.deadline, horizon)

    def compute_silence_start(self, now: float) -> float:
        """A node that has sent nothing since then may hang."""
        return max(self._began, now - self._attempt_timeout)

    def extend_attempt(self, waited: float, now: float) -> float:
        """Returns the deadline of an attempt that has its turn, without the time behind others."""
        extended = max(self._attempt.deadline + waited, now + self._min_attempt_time)
        self._attempt.deadline = min(self.deadline, extended)
        return self._attempt.deadline

    def encode_attempt(
        self, request_id: int, epoch: int, node_clock: NodeClock, now: float
    ) -> bytes:
        """From here on the attempt counts as sent."""
        time_left = self._attempt.deadline - now
        time_left -= min(time_left / 8, _MAX_REPLY_RESERVE)
        self._header.deadline_us = int(max(1, min(time_left * 1e6, _MAX_DEADLINE_MICROS)))
        self._header.request_id = request_id
        self._header.epoch = epoch
        if self.is_write:
            self._stamp_write(node_clock, now)
        self._attempt.is_sent = True
        return encode_request(self.operation.request, self._header)

    def _stamp_write(self, node_clock: NodeClock, now: float) -> None:
        header = self._header
        micros = self._clock.observe_reading(node_clock.reading).estimate_time(now)
        if self._is_in_doubt:
            # With a time in this node's future, what others wrote since would count as older.
            first = self._first_attempt
            header.first_attempt_us = min(first.micros, node_clock.reading.estimate_time(first.at))
        else:
            header.first_attempt_us = micros
            self._first_attempt = ClockReading(micros, now)
        header.is_retry = self._is_in_doubt
        header.is_given_token = not isinstance(self.operation.options.token, str)
        ttl = self.operation.options.ttl
        if ttl is not None:
            header.is_lifetime = True
            header.expiry_ms = ceil(min(ttl * 1000, _MAX_EXPIRY_MILLIS))

    def observe_reply(self, reply: Reply, node_clock: NodeClock, now: float) -> None:
        """Raises the error of the reply, if it has one."""
        if reply.header.status == ErrorCode.TOO_OLD:
            node_clock.refute()
        check_status(reply, is_write=self.is_write)
        if self.is_write:
            body = reply.bodies[-1]
            if self.operation.request.is_linearizable:
                if not body.startswith(APPLIED):
                    return
                body = body[1:]
            hlc = int.from_bytes(body[:8], "little")
            self._clock.observe_write(hlc, node_clock, now)

    def has_retries(self) -> bool:
        return self._retries_left > 0

    def set_alternative(self, has_alternative: bool) -> None:
        """Replaces what was known when the attempt began."""
        self._attempt.has_alternative = has_alternative

    def record_failure(self, error: CoronetError) -> Failure:
        if not isinstance(error, ServerError):
            self._is_in_doubt |= self.is_write and self._attempt.is_sent
            can_repeat = self._is_repeatable or not self._attempt.is_sent
            return Failure.NODE_FAILED if error.is_retryable and can_repeat else Failure.PERMANENT
        self._last_server_error = error
        # For a conditional write the error can also mean that its outcome is no longer known.
        can_be_applied = self._is_in_doubt or self.operation.request.is_linearizable
        if error.code == ErrorCode.TOO_OLD and not can_be_applied:
            return Failure.LATE
        self._is_in_doubt |= error.possibly_applied
        return self._classify_refusal(error)

    def _classify_refusal(self, error: ServerError) -> Failure:
        if error.code == ErrorCode.UNAUTHENTICATED and not self._attempt.is_sent:
            # Each node has its own copy of the users and authorities.
            return Failure.NODE_FAILED if self._attempt.has_alternative else Failure.PERMANENT
        if not error.is_retryable or (self._is_in_doubt and not self._is_repeatable):
            return Failure.PERMANENT
        match error.code:
            case ErrorCode.BUSY:
                return Failure.BUSY
            case ErrorCode.SHUTTING_DOWN:
                return Failure.NODE_FAILED
            case ErrorCode.NOT_ENOUGH_REPLICAS | ErrorCode.UNKNOWN_KEYSPACE | ErrorCode.NO_FEED:
                return Failure.NODE_REFUSED
            case ErrorCode.DEADLINE_EXCEEDED:
                # Another coordinator may choose faster replicas. A read also gets this error long
                # before its deadline, if the coordinator loses its link to a replica.
                has_time = self._attempt.deadline < self.deadline
                return Failure.NODE_REFUSED if has_time or not self.is_write else Failure.PERMANENT
            case _:
                return Failure.TRANSIENT

    def plan_retry(self, failure: Failure, error: CoronetError, now: float) -> float:
        """Returns the delay before the next attempt, or raises the request's final error."""
        if failure is Failure.NODE_FAILED:
            # It may have taken half of the time, and the request must still get a turn elsewhere.
            self._latest_start = self._usual_start
        delay = self._choose_delay(failure, error)
        last_retry_at = self.limit_wait() if failure is Failure.BUSY else self._limit_retries()
        if failure is not Failure.BUSY or self.operation.options.max_retries is not None:
            self._retries_left -= 1
        if delay is None or self._retries_left < 0 or now + delay >= last_retry_at:
            raise self._choose_final_error(error)
        if delay:
            self._backoff = min(2 * self._backoff, _MAX_BACKOFF)
        return delay

    def _choose_delay(self, failure: Failure, error: CoronetError) -> float | None:
        if failure is Failure.PERMANENT:
            return None
        if failure in (Failure.NODE_FAILED, Failure.NODE_REFUSED) and self._attempt.has_alternative:
            return 0
        if failure is Failure.NODE_REFUSED and self.operation.options.max_retries is None:
            return None
        requested = error.retry_after if isinstance(error, ServerError) else 0
        return add_jitter(max(requested, self._backoff))

    def _choose_final_error(self, error: CoronetError) -> CoronetError:
        if isinstance(error, ConnectError):
            # A node's error reply is more informative than a later connection failure.
            error = self._last_server_error or error
        self.operation.keyspace.add_name(error)
        error.possibly_applied |= self._is_in_doubt
        return error
