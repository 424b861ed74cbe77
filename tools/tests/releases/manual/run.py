#!/usr/bin/env python3
"""Runs the code of the manual against real nodes. Fails if it fails, or prints something else than its page shows."""

import argparse
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from pages import Example, read_examples
from programs import compile_rust, complete_python, complete_rust

ROOT = Path(__file__).resolve().parents[4]
PAGES = ("README.md", *(f"docs/using/{name}.md" for name in ("TOUR", "CLIENTS", "CHANGE_FEED", "RETRIES")))
"""A page that starts no nodes uses those of the page before."""
TIMEOUT_SECONDS = 120
FIRST_PORT_SHOWN = 4720
PORTS = 40
TLS_OFFSET = 35
HANG_ATTEMPTS = 30

START_NODES = re.compile(r"cargo run --profile quick --bin coronetd -- (dev[^#]*)")
RUN_EXAMPLE = re.compile(r"cargo run --profile quick --example (\w+)")
BUILD_CORONET = 'cargo build --profile quick --bin coronet && alias coronet="$PWD/target/quick/coronet"'
RUN_TESTS = "cargo test --workspace"
"""It has started this test."""
ENDLESS = re.compile(r"^coronet watch (?!.*--once)|^curl -N|^loop \{|^while True:", re.M)

SMALLER_LOADS = {
    "/usr/share/doc": str(ROOT / "docs/using"),
    "coronet bench ": "coronet bench --keys 1000 --seconds 1 --warmup 0 ",
    "quorum what-if": "quorum what-if --seconds 1",
}
PREPARATIONS = {
    "coronet watch --position-file": "coronet keyspace set default --feed 1MiB --yes",
    'put_if("seat/7"': "coronet put seat/7 bob",
}
"""What the prose takes for granted, by a part of the code that needs it."""
LOST_REQUEST = "may have been applied"
LOST_REPLY = "coronet: too old"
"""Parts of the two outputs that need the loss of one certain message. They are not compared."""


class ExampleError(Exception):
    pass


def wait_until(what: str, is_reached: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not is_reached():
        if time.monotonic() > deadline:
            raise ExampleError(f"waited {TIMEOUT_SECONDS} s in vain until {what}")
        time.sleep(0.05)


def is_free(port: int) -> bool:
    with suppress(OSError), socket.create_server(("127.0.0.1", port)):
        return True
    return False


class Terminal:
    """A scratch directory with `coronet` on the path. `port` takes the place of 4720."""

    def __init__(self, directory: Path, coronet: Path, coronetd: Path, port: int) -> None:
        self.directory = directory
        self.port = port
        (directory / "coronet").symlink_to(coronet)
        (directory / "coronetd").symlink_to(coronetd)
        (directory / ".curlrc").write_text("silent\nshow-error\nfail-with-body\nnoproxy = *\n")
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("CORONET_")}
        self.environment |= {
            "PATH": f"{directory}:{os.environ['PATH']}",
            "HOME": str(directory),
            "CURL_HOME": str(directory),
            "NO_COLOR": "1",
        }

    def localize(self, code: str) -> str:
        code = re.sub(r":(47[2-5]\d)\b", lambda port: f":{int(port[1]) - FIRST_PORT_SHOWN + self.port}", code)
        code = re.sub(r"\b10\.0\.0\.\d\b", f"127.0.0.1:{self.port + TLS_OFFSET}", code)
        if others := set(re.findall(r"\b\d+(?:\.\d+){3}\b", code)) - {"127.0.0.1"}:
            sys.exit(f"no node of this test has the address {others}: use 127.0.0.1, or 10.0.0.1 for TLS")
        return code

    @contextmanager
    def spawn(self, command: str, log: str) -> Iterator[subprocess.Popen[bytes]]:
        """Ends the command and its children when the block is left."""
        address = {} if "coronetd" in command else {"CORONET_ADDR": f"127.0.0.1:{self.port}"}
        with (self.directory / log).open("wb") as output:
            process = subprocess.Popen(
                ["bash", "-o", "pipefail", "-c", command],
                cwd=self.directory,
                env=self.environment | address,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )
        try:
            yield process
        finally:
            # The second signal spares nodes their drain.
            while process.poll() is None:
                os.killpg(process.pid, signal.SIGTERM)
                time.sleep(0.05)

    def read(self, log: str) -> str:
        return (self.directory / log).read_text(errors="replace")

    def run(self, command: str) -> tuple[int, str]:
        with self.spawn(command, "command.log") as process:
            return process.wait(TIMEOUT_SECONDS), self.read("command.log")

    def require(self, command: str) -> str:
        code, printed = self.run(command)
        if code:
            raise ExampleError(f"`{command}` has exited with code {code}:\n{printed}")
        return printed

    def start_server(self, command: str, log: str, cleanup: ExitStack) -> int:
        """Returns the process id."""
        # Otherwise each data core begins by zeroing 160 MiB.
        process = cleanup.enter_context(self.spawn(f"CORONET_WRITE_WAL_SEGMENT=2MiB exec {command}", log))
        wait_until("a node is ready", lambda: " ready: " in self.read(log) or process.poll() is not None)
        if process.poll() is not None:
            raise ExampleError(self.read(log))
        return process.pid


class Reader:
    """Follows the pages as their reader would."""

    def __init__(self, terminal: Terminal, cleanup: ExitStack) -> None:
        self._terminal = terminal
        self._nodes = cleanup.enter_context(ExitStack())
        self._parent_pid = 0
        self._lost_requests = 0
        terminal.require("coronet certs create certs --node 127.0.0.1")
        terminal.require("coronet user add shop --grant all > password")
        terminal.environment["SHOP_PASSWORD"] = terminal.read("password").strip()
        port = terminal.port + TLS_OFFSET
        settings = "CORONET_TLS_CA=certs/ca.crt CORONET_AUTH_USERS=users.toml"
        settings += " CORONET_TLS_CERT=certs/node-127.0.0.1.crt CORONET_TLS_KEY=certs/node-127.0.0.1.key"
        terminal.start_server(f"env {settings} coronetd dev --port {port}", "tls.log", cleanup)

    def follow(self, example: Example) -> None:
        for part, preparation in PREPARATIONS.items():
            if part in example.code:
                self._terminal.require(preparation)
        if start := START_NODES.fullmatch(example.code):
            self._start_nodes(start[1])
        elif any(LOST_REQUEST in line for line in example.output):
            self._lost_requests += 1
        elif any(LOST_REPLY in line for line in example.output):
            self._terminal.require(self._build_command(example))
        elif "nodes hang" in example.code:
            self._check_while_nodes_hang(example)
        elif ENDLESS.search(example.code):
            self._check_endless(example)
        elif example.code not in (BUILD_CORONET, RUN_TESTS):
            self._check(example)

    def _start_nodes(self, arguments: str) -> None:
        terminal = self._terminal
        self._nodes.close()
        wait_until("the ports are free", lambda: all(is_free(terminal.port + n) for n in range(TLS_OFFSET)))
        command = f"coronetd {arguments} --port {terminal.port}"
        self._parent_pid = terminal.start_server(command, "nodes.log", self._nodes)
        probes = [f"curl localhost:{terminal.port + 10 * n + 2}/readyz" for n in range(len(self._list_nodes()) or 1)]
        wait_until("the nodes serve", lambda: terminal.run(" && ".join(probes))[0] == 0)

    def _list_nodes(self) -> list[int]:
        pid = self._parent_pid
        return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]

    def _check_while_nodes_hang(self, example: Example) -> None:
        """The page shows the error of the node. The client's own deadline may come first, so this repeats."""
        for attempts_left in reversed(range(HANG_ATTEMPTS)):
            try:
                with ExitStack() as recovery:
                    for pid in self._list_nodes()[1:]:
                        os.kill(pid, signal.SIGSTOP)
                        recovery.callback(os.kill, pid, signal.SIGCONT)
                    return self._check(example)
            except ExampleError:
                if not attempts_left:
                    raise
            finally:
                wait_until("the nodes have recovered", lambda: self._terminal.run("coronet status")[0] == 0)

    def _build_command(self, example: Example) -> str:
        if name := name_rust_module(example):
            return f"MODULE={name} ./rust"
        if example.language == "python":
            code = self._terminal.localize(complete_python(example.code))
            # The client connects at its first request.
            code += "shop.ping()\n" if "shop = " in code else ""
            return shlex.join([sys.executable, "-B", "-c", code])
        if example.code.startswith("cargo "):
            raise ExampleError("this test builds nothing: tell it what stands in for the command")
        command = self._terminal.localize(example.code)
        for shown, smaller in SMALLER_LOADS.items():
            command = command.replace(shown, smaller)
        # The lost request begins another story about the same key and token. A busy host needs a longer deadline.
        command = command.replace("Idempotency-Key: ", f"Idempotency-Key: {self._lost_requests}-")
        return command.replace("Deadline: 500ms", "Deadline: 30s")

    def _check(self, example: Example) -> None:
        code, printed = self._terminal.run(self._build_command(example))
        if shown := re.search(r"# .*exit code (\d+)", example.code):
            is_expected = code == int(shown[1])
        else:
            is_expected = bool(code) == any(line.startswith("coronet: ") for line in example.output)
        if not is_expected or not example.is_shown_in(printed):
            raise ExampleError(f"it has exited with code {code}, and printed:\n{printed}")

    def _check_endless(self, example: Example) -> None:
        """Writes the key of the page until the consumer reports it."""
        terminal = self._terminal
        example.output = example.output or ["user/1 anna"]
        with terminal.spawn(self._build_command(example), "endless.log") as consumer:
            for _ in range(TIMEOUT_SECONDS):
                terminal.require("coronet put user/1 anna")
                time.sleep(0.25)
                if consumer.poll() is not None:
                    break
                if example.is_shown_in(terminal.read("endless.log")):
                    return
        raise ExampleError(f"it has printed:\n{terminal.read('endless.log')[:2000]}")


def name_rust_module(example: Example) -> str | None:
    is_rust = example.language == "rust" or RUN_EXAMPLE.match(example.code)
    return re.sub(r"\W", "_", str(example).lower()) if is_rust else None


def read_rust(example: Example) -> str:
    if program := RUN_EXAMPLE.match(example.code):
        return (ROOT / f"net/examples/{program[1]}.rs").read_text()
    return complete_rust(example.code)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("coronet", type=Path)
    parser.add_argument("coronetd", type=Path)
    parser.add_argument("--port", type=int, default=30_100, help=f"look for {PORTS} free ports from this one on")
    parser.add_argument("--no-python", action="store_true", help="leave out the programs that need the Python client")
    args = parser.parse_args()
    pages = [list(read_examples(ROOT / page)) for page in PAGES]
    if not all(pages):
        sys.exit(f"one of {PAGES} has no code: remove it from this test")
    examples = [example for page in pages for example in page if not (args.no_python and example.language == "python")]
    port = next(first for first in range(args.port, 65_000, PORTS) if all(is_free(first + n) for n in range(PORTS)))
    with TemporaryDirectory() as directory, ExitStack() as cleanup:
        terminal = Terminal(Path(directory), args.coronet.resolve(), args.coronetd.resolve(), port)
        sources = {name: terminal.localize(read_rust(it)) for it in examples if (name := name_rust_module(it))}
        compile_rust(sources, args.coronet.resolve().with_name("build"), terminal.directory / "rust")
        reader = Reader(terminal, cleanup)
        for example in examples:
            started_at = time.monotonic()
            try:
                reader.follow(example)
            except (ExampleError, subprocess.TimeoutExpired) as error:
                sys.exit("\n".join([f"{example}: FAILED", example.code, *example.output, f"--- {error}"]))
            print(f"{example}: ok in {time.monotonic() - started_at:.1f} s", flush=True)


if __name__ == "__main__":
    main()
