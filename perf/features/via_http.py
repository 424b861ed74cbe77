"""Requests in HTTP, with values in JSON or as raw bodies."""

import json
from contextlib import AbstractContextManager
from functools import partial
from urllib.parse import quote

from operations import Get, GetMany, List, Mutate, Request, Touch, Write
from pipeline import Connection, Exchange, Send, prepare_waves
from store import HOST, Store, expect

RAW = "application/octet-stream"


def encode(line: str, headers: dict[str, object], body: str = "") -> bytes:
    headers = {"Host": HOST, **headers, "Content-Length": len(body)}
    lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items() if value not in (None, ""))
    return f"{line} HTTP/1.1\r\n{lines}\r\n{body}".encode()


def read_body(connection: Connection, status: int = 200) -> bytes:
    first_line, length = connection.read_line(), 0
    while line := connection.read_line().lower():
        if line.startswith(b"content-length:"):
            length = int(line.partition(b":")[2])
    body = connection.read_exactly(length)
    expect(int(first_line.split()[1]) == status, (first_line, body))
    return body


def check_values(count: int, connection: Connection) -> None:
    body = read_body(connection)
    expect(body.count(b'"value"') == count, body)


def check_change(connection: Connection) -> None:
    body = read_body(connection)
    expect(json.loads(body)["result"] != 0, body)


def check_listing(request: List, connection: Connection) -> None:
    count = 0
    while True:
        page = json.loads(read_body(connection))
        count += len(page["keys"])
        if not page.get("cursor"):
            return expect(count == request.count, f"{count} keys")
        connection.send(encode(f"GET /kv?prefix={request.prefix}&cursor={quote(page['cursor'])}", {}))


def encode_write(request: Write, is_raw: bool) -> bytes:
    headers: dict[str, object] = {"TTL": request.lifetime}
    match request.condition:
        case "absent":
            headers["If-None-Match"] = "*"
        case "present":
            headers["If-Match"] = "*"
        case "unchanged":
            headers["If-Match"] = f'"{request.context}"'
        case None:
            headers["Context"] = request.context
    if request.value is None:
        return encode(f"DELETE /kv/{request.key}", headers)
    if is_raw:
        return encode(f"PUT /kv/{request.key}", headers | {"Content-Type": RAW}, request.value)
    return encode(f"PUT /kv/{request.key}", headers, json.dumps({"value": request.value}))


def build_exchange(request: Request, is_raw: bool) -> Exchange:
    match request:
        case Get(key, is_linearizable, siblings):
            headers: dict[str, object] = {"Linearizable": "true" * is_linearizable, "Accept": RAW * is_raw}
            return Exchange(encode(f"GET /kv/{key}", headers), partial(read_body, status=300 if siblings > 1 else 200))
        case GetMany(keys):
            return Exchange(encode(f"GET /values?key={'&key='.join(keys)}", {}), partial(check_values, len(keys)))
        case Write():
            return Exchange(encode_write(request, is_raw), read_body)
        case Touch(key, lifetime):
            return Exchange(encode(f"PATCH /kv/{key}", {"TTL": lifetime}, '{"touch":true}'), check_change)
        case Mutate(key, "assign", operand, path):
            return Exchange(encode(f"PATCH /kv/{key}", {}, json.dumps({"path": path, "assign": operand})), read_body)
        case Mutate(key, action, operand):
            body = json.dumps({action: int(operand) if action == "increment" else [operand]})
            return Exchange(encode(f"PATCH /kv/{key}", {}, body), check_change)
        case List(prefix):
            return Exchange(encode(f"GET /kv?prefix={prefix}", {}), partial(check_listing, request))


def prepare(store: Store, requests: list[Request], width: int, is_raw: bool = False) -> AbstractContextManager[Send]:
    return prepare_waves(partial(Connection, store, "http"), [build_exchange(it, is_raw) for it in requests], width)
