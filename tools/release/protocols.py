"""Minimal clients of the binary protocol, RESP and HTTP. They share no code with a release."""

import http.client
import json
import re
import socket
import struct
from collections.abc import Iterator
from contextlib import closing
from io import BufferedRWPair
from typing import Any

from sandbox import TIMEOUT_SECONDS, StepError
from transcript import list_members, list_values

HEADER_BYTES = 40
FLAG_MORE = 2


def connect(address: tuple[str, int]) -> BufferedRWPair:
    with socket.create_connection(address, TIMEOUT_SECONDS) as connection:
        return connection.makefile("rwb")


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def encode_request(op: int, body: bytes) -> bytes:
    checked = struct.pack("<BBHQIH14x", 1, op, 0, 7, 0, 0xFFFF) + body
    return struct.pack("<II", len(checked) + 4, crc32c(checked)) + checked


def read_frame(stream: BufferedRWPair) -> bytes:
    frame = stream.read(4)
    frame += stream.read(int.from_bytes(frame, "little"))
    if len(frame) < HEADER_BYTES or crc32c(frame[8:]) != int.from_bytes(frame[4:8], "little"):
        raise StepError(f"the reply is truncated or fails its checksum: {frame.hex()}")
    return frame


def exchange_frame(stream: BufferedRWPair, request: bytes, ranges: str) -> Iterator[str]:
    """`ranges`, such as `0:8,16:`, select the bytes of the joined bodies that never vary; `-` selects none."""
    stream.write(request)
    stream.flush()
    reply = read_frame(stream)
    body = reply[HEADER_BYTES:]
    while reply[10] & FLAG_MORE:
        reply = read_frame(stream)
        body += reply[HEADER_BYTES:]
    yield f"version, operation, flags and id = {reply[8:20].hex()}"
    yield f"status = {reply[28:30].hex()}"
    body = re.sub(rb"127(\.\d{3}){3}:\d{5}", b"127.000.000.000:00000", body)
    if reply[29]:  # The text of an error is for people.
        body = body[:4]
    for start, end in re.findall(r"(\d+):(\d*)", ranges):
        yield f"body[{start}:{end}] = {body[int(start) : int(end or len(body))].hex()}"


def read_resp(stream: BufferedRWPair) -> Any:
    line = stream.readline().decode().rstrip()
    match line[:1], line[1:]:
        case ("$" | "*", "-1") | ("_", _):
            return None
        case "$" | "=", length:
            return stream.read(int(length) + 2)[:-2].decode(errors="backslashreplace")
        case "*" | "~", count:
            return [read_resp(stream) for _ in range(int(count))]
        case "%", count:
            return {read_resp(stream): read_resp(stream) for _ in range(int(count))}
        case ":", number:
            return int(number)
        case "+", text:
            return {"status": text}
        case "-", text:
            return {"error": text.split()[0]}
    raise StepError(f"the reply is not RESP: {line!r}")


def send_resp(stream: BufferedRWPair, words: list[str]) -> Any:
    stream.write((f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode())
    stream.flush()
    return read_resp(stream)


def exchange_resp(address: tuple[str, int], words: list[str]) -> Any:
    with connect(address) as stream:
        return send_resp(stream, words)


def exchange_resp_session(address: tuple[str, int], commands: list[str]) -> Iterator[str]:
    """The number keeps equal replies apart."""
    with connect(address) as stream:
        for number, command in enumerate(commands, 1):
            yield f"reply {number} = {json.dumps(send_resp(stream, command.split()))}"


def list_metrics(text: str) -> Iterator[str]:
    yield from (f"{name} is a {kind}" for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", text, re.M))
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", text, re.M):
        yield from (f"{name} has the label {label}" for label in re.findall(r'(\w+)="', labels))


def list_events(response: http.client.HTTPResponse) -> Iterator[str]:
    """The members of server-sent events, up to the first position that has caught up after a change."""
    events: list[str] = []
    while len(events) < TIMEOUT_SECONDS and (line := response.readline()):
        field, _, text = line.decode().rstrip().partition(": ")
        if field == "event":
            events.append(text)
        elif field == "data":
            data = json.loads(text)
            yield from list_members(data, events[-1])
            if data.get("caught_up") and "change" in events:
                return


def fetch_etag(address: tuple[str, int], path: str) -> str:
    with closing(http.client.HTTPConnection(*address, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request("HEAD", path)
        if etag := connection.getresponse().getheader("ETag"):
            return etag
    raise StepError(f"{path} has no ETag: write the key first")


def exchange_http(address: tuple[str, int], method: str, path: str, body: str = "", *headers: str) -> Iterator[str]:
    with closing(http.client.HTTPConnection(*address, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request(method, path, body or None, dict(header.split(":", 1) for header in headers))
        response = connection.getresponse()
        kind = response.headers.get_content_type()
        yield f"status {response.status}, {kind}"
        yield from (f"header {name}" for name in ("Context", "Acks", "ETag") if name in response.headers)
        if kind == "text/event-stream":
            yield from list_events(response)
        elif path == "/metrics":
            yield from list_metrics(response.read().decode())
        elif kind == "application/octet-stream":
            yield f"body = {response.read().hex()}"
        elif kind == "application/json" and method != "HEAD":
            document = json.load(response)
            yield from list_members(document)
            if "/kv" in path and "Explain:true" not in headers:
                yield from list_values(document, ["value", "encoding", "type", "result", "keys"])
