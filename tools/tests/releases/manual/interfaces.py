#!/usr/bin/env python3
"""Runs each cell of the table in INTERFACES.md against a node, and checks its effect or its output.

Needs the Python client and redis-py, the test build, and 10 ports from PORT on.
"""

import base64
import http.client
import math
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import coronet
import redis
from coronet import Mutation
from programs import compile_rust

ROOT = Path(__file__).resolve().parents[4]
sys.path.insert(0, str(ROOT / "perf"))
from local_nodes import PORT, start_empty_nodes

BUILD = ROOT / "target/debug"
RESP_PORT = int(PORT) + 3
LONG = 400 * 86_400
NOT_FOUND = 3
RUST = """\
use coronet_net::{Mutation, client::*};
use std::time::Duration;
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect("127.0.0.1:%s").await?;
    let [one_minute, forever] = [Duration::from_secs(60), Duration::MAX].map(|it| RequestOptions::new().ttl(it));
    let context = std::fs::read(std::env::var("SEEN")?)?;
    let context = context.as_slice();
    println!("{:?}", client.%s.await);
    Ok(())
}
"""

# The state of `k` before, and after: its values and lifetime. A stale key has changed since the context was read.
NEW, OLD, ABSENT = ([b"new"], None), ([b"old"], LONG), ([], None)
EFFECTS = {
    "write": [("old", NEW)],
    "write with a lifetime": [("old", ([b"new"], 60))],
    "change the expiry": [("old", ([b"old"], 60)), ("set", ([{b"a", b"b"}], 60)), ("absent", ABSENT)],
    "remove the expiry": [("old", ([b"old"], None))],
    "delete": [("old", ABSENT)],
    "write if absent": [("absent", NEW), ("old", OLD)],
    "write if present": [("old", NEW), ("absent", ABSENT)],
    "write if unchanged": [("old", NEW), ("stale", ([b"other"], None))],
    "delete if unchanged": [("old", ABSENT), ("stale", ([b"other"], None))],
    "count": [("absent", ([2], None))],
    "add to a set": [("absent", ([{b"a"}], None))],
    "remove from a set": [("set", ([{b"b"}], None))],
    "assign a field": [("absent", ([{b"a": b"1"}], None))],
    "remove a field": [("map", ([{b"b": b"2"}], None))],
    "replace what was read": [("old", NEW), ("stale", ([b"new", b"other"], None))],
}
# The state before, and patterns that the output must have. Rust prints bytes as numbers.
OLD_TEXT = "old|111, 108, 100"
OUTPUTS = {
    "read": ("old", [OLD_TEXT]),
    "read several keys": ("old", [OLD_TEXT]),
    "see the expiry": ("old", [r'expires_at(=\d|": ?"\d|: Some)|^\d{10}$']),
    "read linearizably": ("old", [OLD_TEXT]),
    "list by prefix": ("old", [r"""^k$|["']k["']|key: \[107\]"""]),
    "read siblings": ("siblings", [OLD_TEXT, "other|111, 116, 104"]),
}


def read_table():
    lines = (ROOT / "docs/using/INTERFACES.md").read_text().splitlines()
    rows = [line.strip("| ").split(" | ") for line in lines if line.startswith("| ")][1:]
    return {name: [re.findall("`(.*?)`", cell) for cell in cells] for name, *cells in rows}


def prepare_key(client, state):
    """Returns the context."""
    client.delete("k")
    before = client.get("k").context
    if state in ("old", "stale", "siblings"):
        client.put("k", "old", ttl=LONG)
    elif state == "set":
        client.mutate("k", Mutation.add_members("a", "b"))
    elif state == "map":
        client.mutate("k", Mutation.assign_fields({"a": "1", "b": "2"}))
    context = client.get("k").context
    if state in ("stale", "siblings"):
        client.put("k", "other", context=context if state == "stale" else before)
    return context


def read_state(client):
    siblings = sorted(client.get("k").siblings, key=lambda it: it.value)
    expiry = siblings[0].expires_at if siblings else None
    lifetime = expiry and (60 if expiry < time.time() + 61 else LONG)
    return [getattr(it, "typed", it.value) for it in siblings], lifetime


def walk_table(node, client, scratch):
    table = read_table()
    assert table.keys() == EFFECTS.keys() | OUTPUTS.keys()
    modules = {cells[0][0]: f"cell_{number}" for number, cells in enumerate(table.values())}
    sources = {name: RUST % (PORT, code.replace("CONTEXT", "context")) for code, name in modules.items()}
    compile_rust(sources, BUILD / "build", scratch / "rust")

    def run_rust(parts, context):
        (scratch / "seen").write_bytes(context)
        environment = os.environ | {"MODULE": modules[parts[0]], "SEEN": str(scratch / "seen")}
        return subprocess.check_output([scratch / "rust"], env=environment, text=True)

    def run_python(parts, context):
        names = {"client": client, "CONTEXT": context, "Mutation": Mutation, "math": math}
        try:
            result = eval(f"client.{parts[0]}", names)
        except coronet.ConditionFailedError:
            return ""
        return repr(list(result) if isinstance(result, Iterator) else result)

    def fill(parts, context):
        return [it.replace("CONTEXT", base64.urlsafe_b64encode(context).decode().rstrip("=")) for it in parts]

    def run_http(parts, context):
        line, *rest = fill(parts, context)
        body = rest.pop() if rest and rest[-1].startswith("{") else None
        connection = http.client.HTTPConnection("127.0.0.1", int(PORT) + 2)
        connection.request(*line.split(), body, dict(header.split(": ") for header in rest))
        response = connection.getresponse()
        assert response.status in (200, 300, 412), response.read()
        return response.read().decode()

    def run_command(parts, context):
        touches_nothing = "touch" in parts[0].split() and not client.get("k").siblings
        done = node.run_command(fill(parts, context)[0], check=False)
        assert done.returncode == (NOT_FOUND if touches_nothing else 0) or b"condition is false" in done.stderr, done
        return done.stdout.decode()

    def run_redis(parts, _):
        return str(redis.Redis("127.0.0.1", RESP_PORT).execute_command(*parts[0].split()))

    for name, cells in table.items():
        for run, parts in zip((run_rust, run_python, run_http, run_command, run_redis), cells, strict=True):
            if not parts and run is run_redis:
                continue
            for before, expected in EFFECTS.get(name, []):
                run(parts, prepare_key(client, before))
                assert read_state(client) == expected, f"{name}, {parts}, on {before}: {read_state(client)}"
            if name in OUTPUTS:
                before, patterns = OUTPUTS[name]
                output = run(parts, prepare_key(client, before))
                assert all(re.search(it, output, re.MULTILINE) for it in patterns), f"{name}, {parts}: {output}"
    print(f"{len(table)} operations work in each interface")


with (
    start_empty_nodes(BUILD, 1, options=["--resp", str(RESP_PORT)]) as node,
    coronet.Client(f"127.0.0.1:{PORT}") as client,
    TemporaryDirectory() as scratch,
):
    walk_table(node, client, Path(scratch))
