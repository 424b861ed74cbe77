"""Runs `coronetd` and `coronet` for tests.

`CORONETD` and `CORONET` name the programs. The nodes use 50 ports from `PORT` on.
"""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from .support import poll_for

CORONETD = os.path.abspath(os.environ["CORONETD"])
CORONET = os.path.abspath(os.environ["CORONET"])
STANDALONE_ADDRESS, SECURE_ADDRESS, *CLUSTER_ADDRESSES = (
    f"127.0.0.1:{int(os.environ['PORT']) + offset}" for offset in range(0, 50, 10)
)
# A node rejects unknown variables, such as those that configure other tests.
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("CORONET_")}


def run_coronet(directory: Path, line: str) -> bytes:
    command = [CORONET, *line.split()]
    return subprocess.check_output(
        command, cwd=directory, env=ENVIRONMENT, stdin=subprocess.DEVNULL
    )


def offset_port(address: str, offset: int) -> str:
    return f"127.0.0.1:{int(address.split(':')[1]) + offset}"


@contextmanager
def run_node(
    directory: Path, address: str, cores: int, **settings: str
) -> Iterator[subprocess.Popen[bytes]]:
    """Waits until the node listens, and kills it at the end."""
    port = address.split(":")[1]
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
