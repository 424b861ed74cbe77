"""Starts Valkey and one Coronet for each column. All run at once, on one CPU."""

import contextlib
import json
import os
import signal
import ssl
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import via_resp
from peers.servers import PORT, Server, is_listening
from rows import Security
from store import HOST, LISTENERS, VALKEY, Column, RowError, Store

VALKEY_SERVER = Path(os.environ.get("VALKEY_SERVER") or Path(__file__).parents[2] / "target/valkey/bin/valkey-server")
# Without rewrites of the log, whose cost would land on a random row.
VALKEY_OPTIONS = "--appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0 --enable-debug-command local"
PORTS_PER_NODE = len(LISTENERS)
# Three nodes, and one that joins.
PORTS_PER_STORE = 4 * PORTS_PER_NODE
MEMORY = {"memory.memtable": "64MiB", "memory.block_cache": "256MiB"}
# New nodes clear the pages of their memory reserve, and agree on the cluster version.
START_SECONDS = 3
MAX_SETTLE_SECONDS = 20
IDLE_SECONDS = 0.5


class Fleet:
    def __init__(self, server: Server, columns: Sequence[Column], security: Security) -> None:
        self._server = server
        self.directory: Path = server.get_directory("files")
        self.directory.mkdir()
        self.stores = [Store(it, PORT + PORTS_PER_STORE * number) for number, it in enumerate([VALKEY, *columns])]
        self._settings: dict[str, object] = dict(MEMORY)
        self._valkey_options = VALKEY_OPTIONS
        if security is not Security.NONE:
            self._secure(f"{columns[-1].build}/coronet", security)

    def _secure(self, program: str, security: Security) -> None:
        def run(arguments: str) -> str:
            command = [program, *arguments.split()]
            return subprocess.run(command, cwd=self.directory, capture_output=True, text=True, check=True).stdout

        password, tls = run("user add default --grant all").strip(), None
        self._settings["auth.users"] = str(self.directory / "users.toml")
        self._valkey_options += f" --requirepass {password}"
        if security is Security.TLS:
            run(f"certs create . --node {HOST}")
            cert, key, ca = (str(self.directory / it) for it in (f"node-{HOST}.crt", f"node-{HOST}.key", "ca.crt"))
            self._settings |= {"tls.cert": cert, "tls.key": key, "tls.ca": ca}
            self._valkey_options += (
                f" --port 0 --tls-port {PORT + LISTENERS['resp']} --tls-auth-clients no"
                f" --tls-cert-file {cert} --tls-key-file {key} --tls-ca-cert-file {ca}"
            )
            tls = ssl.create_default_context(cafile=ca)
        for store in self.stores:
            store.password, store.tls = password, tls

    def add_node(self, store: Store) -> Store:
        """Starts one more process of the store, and returns it as a store of its own."""
        port = store.port + PORTS_PER_NODE * len(store.pids)
        path = self.directory / f"{port}.conf"
        if store.is_valkey:
            path.write_text(f'bind {HOST}\nport {port + LISTENERS["resp"]}\nsave ""\nrepl-diskless-sync-delay 0\n')
            self._server.launch(VALKEY_SERVER.absolute(), f"{path} {self._valkey_options}", port)
        else:
            setup = store.column.setup
            settings = self._settings | {f"listen.{name}": f"{HOST}:{port + it}" for name, it in LISTENERS.items()}
            settings["resp.consistency"] = setup.consistency
            if setup.nodes > 1:
                peer_ports = (store.port + PORTS_PER_NODE * it + LISTENERS["peers"] for it in range(setup.nodes))
                settings["cluster.initial_nodes"] = [f"{HOST}:{it}" for it in peer_ports]
            path.write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items()))
            founding = {"CORONET_CLUSTER_CREATE": "true"} if len(store.pids) < setup.nodes > 1 else {}
            arguments = f"--config {path} --data-dir data --cores 1"
            self._server.launch(f"{store.column.build}/coronetd", arguments, port, founding)
        store.pids.append(self._server.pids[-1])
        return Store(store.column, port, store.pids[-1:])

    def wait_for(self, store: Store, *command: str) -> None:
        def has_succeeded() -> bool:
            with contextlib.suppress(OSError, RowError):
                via_resp.call_once(store, *command)
                return True
            return False

        self._server.wait_until(has_succeeded, f"the store at port {store.port} does not serve {command[0]}")

    def start(self) -> None:
        ports = range(PORT, PORT + PORTS_PER_STORE * len(self.stores))
        self._server.wait_until(lambda: not any(map(is_listening, ports)), f"a port of {ports} is in use: set PORT")
        for store in self.stores:
            for _ in range(store.column.setup.nodes):
                self.add_node(store)
        for store in self.stores:
            self.wait_for(store, "EVAL", "return 1", "1", "probe")
            if not store.is_valkey:
                self.wait_for(store, "CORONET.PUT", "probe", "x", "W", "all")
                self.wait_for(store, "DEL", "probe")
        time.sleep(START_SECONDS)
        for store in self.stores:
            for _ in range(store.column.setup.down):
                self._kill(store.pids.pop())
            store.settle(MAX_SETTLE_SECONDS)
        self._measure_idle_loads()

    def _kill(self, pid: int) -> None:
        [process] = (it for it in self._server.processes if it.pid == pid)
        process.kill()
        process.wait()
        self._server.processes.remove(process)

    def _measure_idle_loads(self) -> None:
        def measure() -> list[float]:
            started, before = time.monotonic(), [it.read_cpu_seconds() for it in self.stores]
            time.sleep(IDLE_SECONDS)
            seconds = time.monotonic() - started
            return [(it.read_cpu_seconds() - old) / seconds for it, old in zip(self.stores, before, strict=True)]

        for store, *loads in zip(self.stores, measure(), measure(), measure(), strict=True):
            store.idle_load = min(loads)


@contextlib.contextmanager
def start_fleet(columns: Sequence[Column], security: Security = Security.NONE) -> Iterator[Fleet]:
    """Valkey is the first store."""
    with Server() as server:
        server.stop_signal = signal.SIGKILL
        fleet = Fleet(server, columns, security)
        fleet.start()
        yield fleet
