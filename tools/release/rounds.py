"""Kills a cluster in the middle of rounds, and checks its keys afterwards.

Each key has one writer, and its value is the number of its writes. The last write of each is in doubt.
"""

import base64
import json
import struct
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from protocols import connect, send_resp
from sandbox import NODES, Sandbox, StepError, wait_until
from transcript import parse_documents

KEYS = [f"{kind}/{number}" for kind in ("set", "incr", "append", "hash") for number in range(16)]
MIN_WRITES = 2
ACKNOWLEDGED = "acknowledged.json"
# These three are in docs/internals/FORMATS.md and ring/src/rpc/register.rs.
REGISTERS_KEYSPACE = 5
REFUSAL_BYTES = 16
PROPOSED = 2
STAGES = ("accepted by one member", "accepted by a majority", "committed by some members only")


def build_write(key: str, count: int) -> list[str]:
    commands = {
        "set": ["SET", key, str(count)],
        "incr": ["INCR", key],
        "append": ["APPEND", key, "x"],
        "hash": ["HINCRBY", key, "field", "1"],
    }
    return commands[key.partition("/")[0]]


def build_read(key: str) -> list[str]:
    commands = {"append": ["STRLEN", key], "hash": ["HGET", key, "field"]}
    return commands.get(key.partition("/")[0], ["GET", key])


def is_error(reply: Any) -> bool:
    return isinstance(reply, dict) and "error" in reply


def kill_in_rounds(sandbox: Sandbox, directory: Path) -> None:
    """Notes in the directory how many writes of each key were acknowledged."""
    acknowledged = dict.fromkeys(KEYS, 0)

    def write_until_failure(key: str, node: str) -> None:
        with suppress(OSError, StepError), connect(sandbox.addresses["resp" + node]) as stream:
            while not is_error(send_resp(stream, build_write(key, acknowledged[key] + 1))):
                acknowledged[key] += 1

    with ThreadPoolExecutor(len(KEYS)) as pool:
        for index, key in enumerate(KEYS):
            pool.submit(write_until_failure, key, NODES[index % len(NODES)])
        try:
            wait_until("all keys are written", lambda: min(acknowledged.values()) >= MIN_WRITES, poll_seconds=0.005)
        finally:
            sandbox.kill(NODES)
    (directory / ACKNOWLEDGED).write_text(json.dumps(acknowledged, indent=0) + "\n")


def decode_bytes(member: dict[str, str]) -> bytes:
    return base64.b64decode(member["value"]) if member["encoding"] == "base64" else member["value"].encode()


def decode_register(value: bytes) -> tuple[int, bool]:
    """Returns its ballot, and whether it has a proposal."""
    ballot, key_bytes = struct.unpack_from("<xQI", value)
    rest = value[struct.calcsize("<xQI") + key_bytes :]
    return ballot, rest[2 + int.from_bytes(rest[:2], "little") * REFUSAL_BYTES] == PROPOSED


def read_register_entries(sandbox: Sandbox, member: Path) -> list[dict[str, Any]]:
    """Those of the WAL, oldest first. The sample is too small for a flush."""
    dump = sandbox.run(["coronet", "wal", "dump", "--json", *map(str, member.rglob("*.wal"))])
    if dump.returncode:
        raise StepError(f"wal dump has exit code {dump.returncode}: {dump.stderr}")
    entries = [entry for entry in parse_documents(dump.stdout) if entry.get("keyspace") == REGISTERS_KEYSPACE]
    return sorted(entries, key=lambda entry: entry["seq"])


def count_open_rounds(sandbox: Sandbox, directory: Path) -> Iterator[str]:
    """Fails unless each member has stored promises, and a round has stopped in each stage."""
    copies = defaultdict(list)
    for node in NODES:
        entries = read_register_entries(sandbox, directory / f"member-{node}")
        if not (promised := {entry["group"] for entry in entries if entry["kind"] == "add"}):
            raise StepError(f"member {node} has stored no promise: record again")
        yield f"partitions with promises of member {node} = {len(promised)}"
        registers = {decode_bytes(entry["key"]): entry["value"] for entry in entries if "key" in entry}
        for leaf, value in registers.items():
            copies[leaf].append(decode_register(decode_bytes(value)))
    counts: Counter[str] = Counter()
    for states in copies.values():
        proposals = [has_proposal for ballot, has_proposal in states if ballot == max(states)[0]]
        if any(proposals):
            counts[STAGES[(len(proposals) > 1) + (not all(proposals))]] += 1
    for stage in STAGES:
        if not counts[stage]:
            raise StepError(f"no proposal is {stage}: record again")
        yield f"proposals {stage} = {counts[stage]}"


@dataclass
class Bounds:
    """How many writes a key may show."""

    least: int
    most: int


class KeyChecker:
    """A write in doubt may appear at any time before the next write of its key. What was once read must stay."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        acknowledged = json.loads((sandbox.directory / ACKNOWLEDGED).read_text())
        self._bounds = {key: Bounds(count, count + 1) for key, count in acknowledged.items()}

    def read_keys(self, node: str) -> Iterator[str]:
        with connect(self._sandbox.addresses["resp" + node]) as stream:
            for key in self._bounds:
                self._observe(key, send_resp(stream, build_read(key)))
        yield f"keys with all their writes = {len(self._bounds)}"

    def write_keys(self, node: str) -> Iterator[str]:
        with connect(self._sandbox.addresses["resp" + node]) as stream:
            for key, bounds in self._bounds.items():
                bounds.least, bounds.most = bounds.least + 1, bounds.most + 1
                reply = send_resp(stream, build_write(key, bounds.most))
                self._observe(key, bounds.most if reply == {"status": "OK"} else reply)
                bounds.most = bounds.least
        yield f"keys with one more write = {len(self._bounds)}"

    def compare_copies(self) -> Iterator[str]:
        """Redis commands show only one of several siblings."""
        export = self._sandbox.run(["coronet", "export", "--r", "all"])
        records = parse_documents(export.stdout)
        if siblings := [record for record in records if record.get("type") == "siblings"]:
            raise StepError(f"keys have siblings: {siblings}")
        yield f"keys with one value on all members = {len(records)}"

    def _observe(self, key: str, reply: Any) -> None:
        bounds = self._bounds[key]
        if not str(reply).isdigit() or not bounds.least <= int(reply) <= bounds.most:
            raise StepError(f"{key} shows {reply}, but has had {bounds.least} to {bounds.most} writes")
        bounds.least = int(reply)
