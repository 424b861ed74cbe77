"""Runs `coronetd` and `coronet` for tests.

`CORONETD` and `CORONET` name the programs. `NODE_ADDRESSES` has five loopback addresses, separated
by commas, each with three free ports in a row. `tools/tests/process/python.rs` sets them.
"""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import SkipTest

from coronet._core.address import parse_address

from .support import poll_for

if "NODE_ADDRESSES" not in os.environ:
    raise SkipTest("set CORONETD, CORONET and NODE_ADDRESSES to test against real nodes")

CORONETD = os.path.abspath(os.environ["CORONETD"])
CORONET = os.path.abspath(os.environ["CORONET"])
STANDALONE_ADDRESS, SECURE_ADDRESS, *CLUSTER_ADDRESSES = os.environ["NODE_ADDRESSES"].split(",")
# A node rejects unknown variables, such as those that configure other tests.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("CORONET_")}


def run_coronet(directory: Path, line: str) -> bytes:
    command = [CORONET, *line.split()]
    return subprocess.check_output(
        command, cwd=directory, env=ENVIRONMENT, stdin=subprocess.DEVNULL
    )


def offset_port(address: str, offset: int) -> str:
    return f"127.0.0.1:{parse_address(address).port + offset}"


@contextmanager
def run_node(
    directory: Path, address: str, cores: int, **settings: str
) -> Iterator[subprocess.Popen[bytes]]:
    """Waits until the node listens, and kills it at the end."""
    port = str(parse_address(address).port)
    cores = min(cores, len(os.sched_getaffinity(0)))
    command = [CORONETD, "dev", "--cores", str(cores), "--port", port, "--data-dir", port]
    settings["listen_peers"] = offset_port(address, 1)
    environment = ENVIRONMENT | {
        f"CORONET_{name.upper()}": value for name, value in settings.items()
    }
    log = directory / f"{port}.log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            command, cwd=directory, env=environment, stdout=output, stderr=output
        )
    try:
        for _ in poll_for(f"the node at {address} starts"):
            assert process.poll() is None, log.read_text()
            if b" ready: " in log.read_bytes():
                break
        yield process
    finally:
        process.kill()
        process.wait()
