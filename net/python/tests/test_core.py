"""Rules that depend on time, and other logic that needs no sockets."""

from struct import unpack_from
from unittest import TestCase

from coronet import ConnectionLostError, Member, Topology
from coronet._core.address import parse_address, parse_addresses
from coronet._core.call import Call, Operation
from coronet._core.clock import ClockReading, NodeClock, ServerClock
from coronet._core.frame import HEADER_BYTES, Op, Request
from coronet._core.requests import Keyspace
from coronet._core.routing import Router, Target
from coronet._core.settings import TOKEN_BYTES, ClientSettings, RequestSettings

NODE_CLOCK = NodeClock(ClockReading(5_000_000, at=0), 0)


def create_write(options: RequestSettings) -> Call:
    operation = Operation(Request(Op.PUT), Target(), Keyspace("default"), options)
    return Call(operation, ClientSettings(), ServerClock(), now=0)


def lose_attempt(call: Call, now: float) -> int:
    """Returns the time of the first attempt that the frame had."""
    call.begin_attempt(False, now)
    frame = call.encode_attempt(1, 1, NODE_CLOCK, now)
    error = ConnectionLostError()
    call.plan_retry(call.record_failure(error), error, now)
    return int(unpack_from("<Q", frame, HEADER_BYTES + TOKEN_BYTES)[0])


class CoreTest(TestCase):
    def test_write_in_doubt_is_repeated_with_its_first_time_for_45_seconds(self) -> None:
        call = create_write(RequestSettings(timeout=600))
        self.assertEqual(lose_attempt(call, now=1), 6_000_000)
        self.assertEqual(lose_attempt(call, now=45), 6_000_000)
        self.assertRaises(ConnectionLostError, lose_attempt, call, now=46)

    def test_unresponsive_node_leaves_time_for_another_one(self) -> None:
        for timeout, deadline in [(10, 2), (0.6, 0.3), (0.3, 0.2), (0.1, 0.1)]:
            call = create_write(RequestSettings(timeout=timeout))
            self.assertEqual(call.begin_attempt(True, now=0), deadline)
            self.assertEqual(call.begin_attempt(False, now=0), timeout)
        self.assertEqual(create_write(RequestSettings(token=None)).begin_attempt(True, now=0), 10)

    def test_clock_follows_the_latest_time_that_agrees_with_the_node(self) -> None:
        clock = ServerClock()
        node = NodeClock(ClockReading(4_900_000, at=0), 0)
        clock.observe_reading(NODE_CLOCK.reading)
        self.assertEqual(clock.observe_reading(node.reading).estimate_time(1), 6_000_000)
        clock.observe_write(6_500_000 << 12, node, now=1)
        clock.observe_write(60_000_000 << 12, node, now=1)
        self.assertEqual(clock.observe_reading(node.reading).estimate_time(2), 7_500_000)

    def test_node_choice_prefers_untried_replicas_and_leaves_dead_nodes_for_last(self) -> None:
        router = Router()
        members = tuple(Member(node, node != "d", 1, "host", "rack") for node in "abcd")
        router.set_topology(Topology(1, 3, members, (("c", "d", "a"),)))
        tried: list[str] = []
        for _ in range(8):
            tried.append(router.choose_node(Target(0), tried, now=0) or "")
        self.assertEqual("".join(tried), "cabcabcd")
        router.record_failure("c", now=0)
        self.assertEqual(router.choose_node(Target(0), [], now=0.5), "a")
        self.assertEqual(router.choose_node(Target(0), [], now=1), "c")

    def test_address_parses_host_and_port(self) -> None:
        addresses = parse_addresses("a, b:99,[::1]:99,[::1],::1")
        self.assertEqual(
            " ".join(map(str, addresses)), "a:4720 b:99 [::1]:99 [::1]:4720 [::1]:4720"
        )
        for text in ["", ":1", "h:", "h:0", "h:70000", "h:x", "[::1]x", "http://h:1"]:
            self.assertRaises(ValueError, parse_address, text)
