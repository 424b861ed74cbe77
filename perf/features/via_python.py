"""Requests through the blocking Python client."""

import base64
import contextlib
import math
from collections.abc import Iterator

from operations import Get, GetMany, List, Mutate, Request, Touch, Write
from pipeline import Send
from store import HOST, RowError, Store, expect

# Loaded on first use, so that the other interfaces work without it.
lazy import coronet


def write(client: coronet.Client, request: Write) -> None:
    key, value, context = request.key, request.value, base64.urlsafe_b64decode(request.context + "==")
    if request.condition is None:
        if value is None:
            client.delete(key)
        elif context:
            client.put(key, value, context=context)
        else:
            client.put(key, value, ttl=request.lifetime)
    elif value is None:
        client.delete_if(key, context)
    else:
        client.put_if(key, value, context if request.condition == "unchanged" else request.condition)


def build_mutation(request: Mutate) -> coronet.Mutation:
    match request.action:
        case "increment":
            return coronet.Mutation.increment(int(request.operand))
        case "add":
            return coronet.Mutation.add_members(request.operand)
        case "remove":
            return coronet.Mutation.remove_members(request.operand)
        case "assign":
            return coronet.Mutation.assign(request.operand).at(*request.path)
        case "remove_fields":
            return coronet.Mutation.remove_fields(request.operand)


def execute(client: coronet.Client, request: Request) -> None:
    match request:
        case Get(key, is_linearizable, siblings):
            found = client.get_linearizable(key) if is_linearizable else client.get(key)
            expect(len(found.siblings) == siblings, found)
        case GetMany(keys):
            results = client.multi_get(keys)
            expect(all(isinstance(it, coronet.GetResponse) and it.siblings for it in results), results)
        case Write():
            write(client, request)
        case Touch(key, lifetime):
            touched = client.mutate(key, coronet.Mutation.touch(), ttl=math.inf if lifetime == "never" else lifetime)
            expect(touched.result == 1, touched)
        case Mutate(key, action):
            mutated = client.mutate(key, build_mutation(request))
            expect(action == "assign" or mutated.result != 0, mutated)
        case List(prefix, count):
            listed = list(client.list_keys(prefix))
            expect(len(listed) == count, listed)


@contextlib.contextmanager
def prepare(store: Store, requests: list[Request], _width: int) -> Iterator[Send]:
    def send() -> None:
        for request in requests:
            execute(client, request)

    try:
        with coronet.Client(f"{HOST}:{store.port}") as client:
            yield send
    except coronet.CoronetError as error:
        raise RowError(str(error)) from error
