#!/usr/bin/env python3
"""Times each interface beside its nearest peer, and writes perf/results/interfaces.md.

    .ci/install-python && .ci/install-valkey
    target/python/env/bin/python perf/interfaces/run.py [DIR] [python|shell|hang|protocols ...]

DIR (target/release) has coronetd and coronet. Needs wrk. Environment variable: PORT (16020).
Takes 3 minutes. With parts named, it only prints.
"""

import contextlib
import pathlib
import subprocess
import sys
import time
from collections.abc import Iterator

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
from clients import measure_hang, measure_python, measure_shell
from local_nodes import PORT, start_empty_nodes
from protocols import measure_protocols
from record import record_output

VALKEY = pathlib.Path(__file__).resolve().parents[2] / "target/valkey/bin"
VALKEY_PORT = int(PORT) + 9
RESP_PORT = int(PORT) + 3


@contextlib.contextmanager
def start_valkey() -> Iterator[int]:
    """Yields its process id. It runs on the first CPU, as the node does."""
    command = ["taskset", "-c", "0", str(VALKEY / "valkey-server"), "--port", str(VALKEY_PORT)]
    with subprocess.Popen([*command, "--bind", "127.0.0.1", "--save", ""], stdout=subprocess.DEVNULL) as server:
        try:
            time.sleep(1)
            yield server.pid
        finally:
            server.terminate()


def main(build: pathlib.Path, parts: list[str]) -> None:
    with start_empty_nodes(build, 1, options=["--resp", str(RESP_PORT)]) as node, start_valkey() as valkey:
        if "python" in parts:
            measure_python(int(PORT), VALKEY_PORT)
        if "shell" in parts:
            measure_shell(node.build_command("shell"), [VALKEY / "valkey-cli", "-p", str(VALKEY_PORT)])
        if "protocols" in parts:
            measure_protocols(node, RESP_PORT, VALKEY_PORT, valkey)
    if "hang" in parts:
        measure_hang(build)


if __name__ == "__main__":
    directory = pathlib.Path(sys.argv[1] if sys.argv[1:] else "target/release").resolve()
    named = sys.argv[2:]
    with contextlib.nullcontext() if named else record_output("interfaces", "The interfaces beside their peers"):
        main(directory, named or ["python", "shell", "protocols", "hang"])
