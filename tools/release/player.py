"""Runs steps and observes their facts. Recorded transcripts use these verbs, so none may change its meaning."""

import http.client
import json
import shlex
import shutil
import signal
import subprocess
from collections.abc import Iterable, Iterator
from functools import cached_property
from io import BufferedRWPair
from pathlib import Path

import protocols
import rounds
from sandbox import NODES, Sandbox, StepError, wait_until
from transcript import Step, list_members, list_values, parse_documents


class Player:
    def __init__(self, sandbox: Sandbox, release: Path) -> None:
        self._sandbox = sandbox
        self._release = release
        self._connection: BufferedRWPair | None = None
        self.stderr = ""
        """Of the program that the last step has run."""

    @cached_property
    def _key_checker(self) -> rounds.KeyChecker:
        return rounds.KeyChecker(self._sandbox)

    def play(self, step: Step) -> list[str]:
        self.stderr = ""
        try:
            return list(dict.fromkeys(self._observe(shlex.split(step.line))))
        except (StepError, OSError, ValueError, subprocess.TimeoutExpired, http.client.HTTPException) as error:
            raise StepError(f"{step.line}\n  {error}\n{self.stderr}{self._sandbox.read_logs()}") from error

    def _observe(self, words: list[str]) -> Iterable[str]:
        sandbox = self._sandbox
        match words:
            case ["lines" | "members" | "values" | "exit", *_]:
                return self._observe_program(words)
            case ["frame", ranges, request]:
                self._connection = self._connection or protocols.connect(sandbox.addresses["clients1"])
                return protocols.exchange_frame(self._connection, bytes.fromhex(request), ranges)
            case ["http", *request_words]:
                return protocols.exchange_http(sandbox.addresses["http1"], *request_words)
            case ["resp", *command]:
                return [json.dumps(protocols.exchange_resp(sandbox.addresses["resp1"], command))]
            case ["resp-session", *commands]:
                return protocols.exchange_resp_session(sandbox.addresses["resp1"], commands)
            case ["resp-members", *command]:
                return list_members(protocols.exchange_resp(sandbox.addresses["resp1"], command), "reply")
            case ["rounds-count", directory]:
                return rounds.count_open_rounds(sandbox, sandbox.directory / directory)
            case ["rounds-read", node]:
                return self._key_checker.read_keys(node)
            case ["rounds-write", node]:
                return self._key_checker.write_keys(node)
            case ["rounds-compare"]:
                return self._key_checker.compare_copies()
        self._act(words)
        return []

    def _observe_program(self, words: list[str]) -> Iterator[str]:
        verb, *command = words
        members = command.pop(0).split(",") if verb == "values" else []
        result = self._run(command)
        yield f"exit code {result.returncode}"
        if verb == "lines":
            yield from (f"> {line}".rstrip() for line in result.stdout.splitlines())
        elif verb == "members":
            for document in parse_documents(result.stdout):
                yield from list_members(document)
        elif verb == "values":
            yield from list_values(parse_documents(result.stdout), members)

    def _act(self, words: list[str]) -> None:
        sandbox = self._sandbox
        match words:
            case ["copy", name]:
                shutil.copytree(self._release / name, sandbox.directory, dirs_exist_ok=True)
            case ["write", name, text]:
                (sandbox.directory / name).write_text(text)
            case ["start", node, data_dir, *variables]:
                sandbox.start_node(node, data_dir, variables)
            case ["spawn", name, *command]:
                sandbox.spawn(name, command)
            case ["stop", name]:
                # SIGINT spares a node its drain; a command in a background job inherits that it is ignored.
                sandbox.end(name, signal.SIGINT if name in NODES else signal.SIGTERM)
            case ["kill", name]:
                sandbox.end(name, signal.SIGKILL)
            case ["rounds-kill", directory]:
                rounds.kill_in_rounds(sandbox, sandbox.directory / directory)
            case ["run", *command]:
                if code := self._run(command).returncode:
                    raise StepError(f"exit code {code}")
            case ["await", *command]:
                wait_until("it succeeds", lambda: self._run(command).returncode == 0)
            case ["await-http", path, fact]:
                address = sandbox.addresses["http1"]
                wait_until("the fact holds", lambda: fact in protocols.exchange_http(address, "GET", path))
            case ["await-stored", pattern, text]:
                wait_until("a file has the text", lambda: self._is_stored(pattern, text))
            case _:
                raise StepError("unknown step: see tools/release/README.md")

    def _run(self, command: list[str]) -> subprocess.CompletedProcess[str]:
        result = self._sandbox.run(command)
        self.stderr = result.stderr
        return result

    def _is_stored(self, pattern: str, text: str) -> bool:
        try:
            return any(text.encode() in path.read_bytes() for path in self._sandbox.directory.glob(pattern))
        except FileNotFoundError:  # The node has just removed the file.
            return False
