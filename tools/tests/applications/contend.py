"""Kills a node while 32 clients of a library compete for counters, limits and locks.

A program gets the port for Redis clients, a control port and the number of clients. Each client connects to both, and
sends a line with its verbs. It answers each line "VERB KEY" with a number, or with the text of an error.

  count   increments, and returns the sum, which no other client gets
  add     the same, but only a client that is alone gets the exact sum
  limit   returns 1 if a limit of 5 lets the attempt pass, or else 0
  join    the same, for a library whose first attempt at a key must be alone, also with Valkey
  lock    tries once, and returns 1 or 0; so does `unlock`. Nothing expires during the test
"""

import argparse
import itertools
import re
import shlex
import signal
import socket
import subprocess
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from nodes import PORT, TIMEOUT_SECONDS, Nodes, ask, wait_until
from relay import NO_REPLY, Relay

RELAY_PORT, CONTROL_PORT = PORT + 8, PORT + 9
CLIENTS = 32
LIMIT = 5
# Several, so that the killed node decides some of them.
COUNTERS = 4
# Per client, before the kill and after it.
ROUNDS = 2
HOLD_SECONDS = 0.02


class Client:
    def __init__(self, listener: socket.socket) -> None:
        with listener.accept()[0] as connection:
            connection.settimeout(TIMEOUT_SECONDS)
            self.stream = connection.makefile("rw")
        self.verbs = self.stream.readline().split()
        assert self.verbs, "a client has ended"
        self.rounds = 0
        self.max_rounds = float("inf")

    def call(self, verb: str, key: str) -> int | str:
        print(verb, key, file=self.stream, flush=True)
        answer = self.stream.readline()
        assert answer, "a client has ended"
        return int(answer) if answer.strip().isdigit() else answer.strip()


class Contest:
    def __init__(self, name: str) -> None:
        self.name = name
        self.answers: dict[tuple[str, str], list[int | str]] = defaultdict(list)
        self.holders: dict[str, Client] = {}
        self.turns = itertools.count()
        self.first_attempt = threading.Lock()

    def compete(self, client: Client) -> None:
        while client.rounds < client.max_rounds:
            turn = next(self.turns)
            for verb in client.verbs:
                number = turn % COUNTERS if verb in ("count", "add") else turn // CLIENTS
                self.attempt(client, verb, f"{self.name}:{verb}:{number:05}")
            client.rounds += 1

    def attempt(self, client: Client, verb: str, key: str) -> None:
        answers = self.answers[verb, key]
        if verb == "join":
            with self.first_attempt:
                while 1 not in answers and len(answers) < CLIENTS:
                    answers.append(client.call(verb, key))
        answers.append(answer := client.call(verb, key))
        if (verb, answer) == ("lock", 1):
            assert self.holders.setdefault(key, client) is client, f"{key} has two holders"
            time.sleep(HOLD_SECONDS)
            del self.holders[key]
            self.attempt(client, "unlock", key)

    def find_violations(self, client: Client, failures: list[tuple[bytes, str]]) -> Iterator[str]:
        """Only a command on the same key that is in doubt excuses a deviation, and only by one."""
        totals: Counter[str] = Counter()
        for (verb, key), answers in self.answers.items():
            errors = [text for command, text in failures if key.encode() in command and "NOSCRIPT" not in text]
            doubts = sum(text == NO_REPLY or "possibly applied" in text for text in errors)
            numbers = [it for it in answers if isinstance(it, int)]
            # A client can also time out while its reply is on the way.
            doubts = max(doubts, len(answers) - len(numbers))
            totals.update({verb: len(numbers)})
            totals.update(f"{verb} raised {it[:60]}" for it in answers if isinstance(it, str))
            if verb != "unlock":
                totals.update(f"{verb} got {re.split('[:,]', text)[0]}" for text in errors)
            if verb in ("count", "add"):
                surplus = int(client.call(verb, key)) - 1 - len(numbers)
                totals["increments beyond the acknowledged"] += surplus
                is_right = 0 <= surplus <= doubts and (verb == "add" or len(set(numbers)) == len(numbers))
            elif verb in ("limit", "join"):
                is_right = min(LIMIT - doubts, len(numbers)) <= sum(numbers) <= LIMIT
            elif verb == "lock":
                is_right = bool(errors or doubts) or (1 in numbers and client.call(verb, key) == 1)
            else:
                is_right = len(answers) - sum(numbers) <= len(errors)
            if not is_right:
                yield f"{verb} {key} has the answers {answers} after the failures {dict(Counter(errors))}"
        print(f"{self.name}: {dict(sorted(totals.items()))}")


def restart(nodes: Nodes, port: int) -> None:
    nodes.start(port)
    nodes.wait_for_shares()
    wait_until("conditional writes work", lambda: ask(port, "GETDEL absent") == "$-1")


def kill_under_load(contest: Contest, clients: list[Client], nodes: Nodes, relay: Relay) -> None:
    with ThreadPoolExecutor(CLIENTS) as pool:
        runs = [pool.submit(contest.compete, client) for client in clients]

        def is_under_way() -> bool:
            return sum(it.rounds for it in clients) >= ROUNDS * CLIENTS or any(run.done() for run in runs)

        try:
            wait_until("the clients are served", is_under_way)
            victim, *others = nodes.ports
            with relay.gate:
                nodes.stop(victim, signal.SIGKILL)
                if others:
                    relay.node_ports = others
                else:
                    restart(nodes, victim)
        finally:
            for client in clients:
                client.max_rounds = client.rounds + 1 + ROUNDS
    for run in runs:
        run.result()
    if others:
        restart(nodes, victim)


def check_library(name: str, command: str, nodes: Nodes) -> list[str]:
    with ExitStack() as stack:
        relay = stack.enter_context(Relay(RELAY_PORT, nodes.ports))
        listener = stack.enter_context(socket.create_server(("127.0.0.1", CONTROL_PORT)))
        listener.settimeout(TIMEOUT_SECONDS)
        arguments = [*shlex.split(command), *map(str, (RELAY_PORT, CONTROL_PORT, CLIENTS))]
        stack.callback(stack.enter_context(subprocess.Popen(arguments)).kill)
        clients = [Client(listener) for _ in range(CLIENTS)]
        contest = Contest(name)
        kill_under_load(contest, clients, nodes, relay)
        assert any(text == NO_REPLY for _, text in relay.failures), "the kill has hit no command"
        for verb in set(clients[0].verbs):
            assert clients[0].call(verb, f"{name}:{verb}:alone") == 1, f"{verb} of {name} fails without a rival"
        # Libraries only probe for CLIENT MAINT_NOTIFICATIONS, which Valkey lacks too.
        texts = (text for _, text in relay.failures if "MAINT_NOTIFICATIONS" not in text)
        refusals = {text for text in texts if text.removeprefix("LOADING ").startswith("UNSUPPORTED")}
        return [*refusals, *contest.find_violations(clients[0], relay.failures)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("libraries", nargs="+", metavar="NAME=COMMAND")
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1)
    args = parser.parse_args()
    with Nodes(args.nodes) as nodes:
        violations = [it for library in args.libraries for it in check_library(*library.split("=", 1), nodes)]
        assert not violations, "\n".join(violations)


if __name__ == "__main__":
    main()
