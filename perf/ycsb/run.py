#!/usr/bin/env python3
"""Runs the core workloads A, B, C, F and D with YCSB's own client, over the Redis protocol.

Exits with code 1 if an operation fails or a read returns wrong data. A run with the defaults replaces
perf/results/ycsb.md. Environment variables for its own nodes: PORT (18100), SERVER_CPU (0), LOAD_CPU (1),
SCRATCH (/var/tmp).
"""

import argparse
import collections
import contextlib
import dataclasses
import http.client
import os
import re
import resource
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))
# `servers` reads the variable when it is imported.
if not re.fullmatch(r"\d{4,5}", os.environ.setdefault("PORT", "18100")) or int(os.environ["PORT"]) > 65500:
    sys.exit(f"PORT is {os.environ['PORT']!r}: use a number from 1000 to 65500")
import machine
from peers import install, servers
from peers.report import format_table
from record import record_output

TARGET = install.REPOSITORY / "target"
# From a node's client port; `coronetd dev` fixes the first.
HTTP_PORT_OFFSET = 2
RESP_PORT_OFFSET = 3
CONNECT_TIMEOUT_SECONDS = 5
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
LOAD = "load"
# In YCSB's recommended order: D is last because it adds records.
WORKLOADS: dict[str, dict[str, object]] = {
    "A": {"readproportion": 0.5, "updateproportion": 0.5},
    "B": {"readproportion": 0.95, "updateproportion": 0.05},
    "C": {"readproportion": 1},
    "F": {"readproportion": 0.5, "readmodifywriteproportion": 0.5},
    "D": {"readproportion": 0.95, "insertproportion": 0.05, "requestdistribution": "latest"},
}
COMMON_PROPERTIES: dict[str, object] = {
    "db": "coronet.HashBinding",
    "workload": "site.ycsb.workloads.CoreWorkload",
    "fieldcount": 10,
    "fieldlength": 100,
    "readallfields": "true",
    "writeallfields": "false",
    "dataintegrity": "true",
    "requestdistribution": "zipfian",
    "updateproportion": 0,  # YCSB's default is 0.05
    "hdrhistogram.percentiles": "50,95,99,99.9",
}
READ_MODIFY_WRITE = "READ-MODIFY-WRITE"
COMMANDS = ("READ", "UPDATE", "INSERT")
HEADS = ["workload", "operations/s", "client busy", "server CPU", "operation", "count", "p50", "p99", "failures"]


@dataclasses.dataclass(frozen=True)
class Options:
    """Each field is the command-line option of that name."""

    nodes: int = 1
    resp: str = ""
    skip_load: bool = False
    workloads: str = "".join(WORKLOADS)
    records: int = 50_000
    operations: int = 150_000
    threads: int = 32
    target: int = 0


@dataclasses.dataclass(frozen=True)
class Cluster:
    addresses: str
    # Empty for an existing cluster.
    pids: tuple[int, ...] = ()

    def read_cpu_seconds(self) -> float:
        try:
            return float(sum(map(servers.read_cpu_seconds, self.pids)))
        except OSError:
            return float("nan")  # a node has ended


class Measurements:
    """The lines `[SECTION], name, number` in the output of one YCSB process."""

    def __init__(self, output: str) -> None:
        self._sections: dict[str, dict[str, float]] = collections.defaultdict(dict)
        for section, name, number in re.findall(r"^\[(.+?)\], (.+), ([\d.E-]+)$", output, re.MULTILINE):
            self._sections[section][name] = float(number)

    def get(self, section: str, name: str) -> float:
        return self._sections[section].get(name, 0)

    def count(self, operation: str) -> int:
        return int(self.get(operation, "Operations") + self.get(f"{operation}-FAILED", "Operations"))

    def find_failures(self, operation: str) -> dict[str, int]:
        """Returns the count of each status other than OK."""
        return {
            name.removeprefix("Return="): int(count)
            for name, count in self._sections[operation].items()
            if name.startswith("Return=") and name != "Return=OK"
        }

    def find_problems(self, expected_operations: int) -> list[str]:
        """YCSB exits with code 0 after failed operations, and also if threads have not run at all."""
        problems = [
            f"{operation} returned {status} {count:,} times"
            for operation in (*COMMANDS, "VERIFY")
            for status, count in self.find_failures(operation).items()
        ]
        # A read-modify-write also counts as a READ and as an UPDATE.
        done = sum(map(self.count, COMMANDS)) - self.count(READ_MODIFY_WRITE)
        if done != expected_operations:
            problems.append(f"YCSB reports {done:,} of {expected_operations:,} operations")
        if self.count("VERIFY") != self.count("READ"):
            problems.append(f"YCSB verified {self.count('VERIFY'):,} of {self.count('READ'):,} reads")
        return problems


@dataclasses.dataclass(frozen=True)
class Phase:
    """The outcome of the load or of one workload."""

    name: str
    measurements: Measurements
    problems: list[str]
    client_busy: float
    server_micros_per_operation: float | None

    def format_rows(self, has_target: bool) -> list[list[str]]:
        figures = self.measurements
        server = "" if self.server_micros_per_operation is None else f"{self.server_micros_per_operation:,.0f} us"
        totals = [self.name, f"{figures.get('OVERALL', 'Throughput(ops/sec)'):,.0f}", f"{self.client_busy:.0%}", server]
        rows = []
        for operation in filter(figures.count, (*COMMANDS, READ_MODIFY_WRITE)):
            section = f"Intended-{operation}" if has_target else operation
            latencies = [figures.get(section, f"{rank}thPercentileLatency(us)") for rank in (50, 99)]
            failures = sum(figures.find_failures(operation).values())
            if operation == "READ":
                # A read that fails can fail its verification, too.
                failures = max(failures, sum(figures.find_failures("VERIFY").values()))
            rows.append([
                *totals,
                operation.lower(),
                f"{figures.count(operation):,}",
                *(f"{micros:,.0f} us" if micros else "" for micros in latencies),
                "" if operation == READ_MODIFY_WRITE else f"{failures:,}",
            ])
            totals = [""] * len(totals)
        return rows


class Client:
    """Starts one YCSB process per phase, and keeps its properties and output in `directory`."""

    def __init__(self, java: list[str], options: Options, directory: Path) -> None:
        self._java = java
        self._options = options
        self._directory = directory

    def run_phase(self, name: str, cluster: Cluster) -> Phase:
        print(f"running {name}", file=sys.stderr)
        log = self._directory / f"{name}.txt"
        mode = "-load" if name == LOAD else "-t"
        command = [*self._java, "site.ycsb.Client", mode, "-P", str(self._write_properties(name, cluster))]
        client_before, server_before = read_children_cpu_seconds(), cluster.read_cpu_seconds()
        started_at = time.monotonic()
        with log.open("wb") as file:
            code = subprocess.run(command, stdout=file, stderr=subprocess.STDOUT, check=False).returncode
        client_busy = (read_children_cpu_seconds() - client_before) / (time.monotonic() - started_at)
        server_micros = (cluster.read_cpu_seconds() - server_before) * 1e6

        output = log.read_text(errors="replace")
        measurements = Measurements(output)
        operations = self._options.records if name == LOAD else self._options.operations
        problems = measurements.find_problems(operations)
        if code:
            problems.append(f"java exited with code {code}")
        if problems:
            problems += re.findall(r"^coronet: (.*)", output, re.MULTILINE)[:1]
        return Phase(name, measurements, problems, client_busy, server_micros / operations if cluster.pids else None)

    def _write_properties(self, name: str, cluster: Cluster) -> Path:
        options = self._options
        properties = COMMON_PROPERTIES | {
            "coronet.addresses": cluster.addresses,
            "recordcount": options.records,
            "operationcount": options.operations,
            "threadcount": options.threads,
        }
        if name != LOAD:
            properties |= WORKLOADS[name]
            if options.target:
                properties |= {"target": options.target, "measurement.interval": "both"}
        path = self._directory / f"{name}.properties"
        path.write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
        return path


def read_children_cpu_seconds() -> float:
    """Counts only children that have ended, so the nodes are excluded."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def build_range_parser(least: int, most: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if not text.isdecimal() or not least <= int(text) <= most:
            raise argparse.ArgumentTypeError(f"{text!r} is out of range: use a whole number from {least} to {most}")
        return int(text)

    return parse


def parse_workloads(text: str) -> str:
    names = set(text.upper().replace(",", ""))
    if "E" in names:
        raise argparse.ArgumentTypeError(
            "workload E needs scans in key order, which the Redis protocol of Coronet does not have: "
            "choose from A, B, C, D and F"
        )
    if not names or not names <= WORKLOADS.keys():
        raise argparse.ArgumentTypeError(f"{text!r} is no list of workloads: choose from A, B, C, D and F, as in A,C")
    return "".join(name for name in WORKLOADS if name in names)


def parse_addresses(text: str) -> str:
    for address in text.split(","):
        match = re.fullmatch(r"[\w.-]+:(\d+)", address, re.ASCII)
        if not match or not 0 < int(match[1]) < 65536:
            raise argparse.ArgumentTypeError(f"{address!r} is no address: use HOST:PORT with a name or an IPv4 address")
    return text


def parse_arguments() -> tuple[Path, Options]:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    # YCSB counts in 32 bits, and D adds records.
    count = build_range_parser(100, 1_000_000_000)
    add("build", metavar="DIR", nargs="?", type=Path, help="take coronetd from here (target/release)")
    add("--nodes", type=int, choices=(1, 3), help="start this many nodes on loopback (1)")
    add("--resp", metavar="HOST:PORT,...", type=parse_addresses, help="write to an existing cluster instead")
    add("--skip-load", action="store_true", default=None, help="use the records of an earlier run with --resp")
    add("--workloads", metavar="A,B,...", type=parse_workloads, help="run only these, in the order A, B, C, F, D")
    add("--records", metavar="N", type=count, help=f"load N records of 1,000 bytes ({Options.records})")
    add("--operations", metavar="N", type=count, help=f"run N operations per workload ({Options.operations})")
    add("--threads", metavar="N", type=build_range_parser(1, 1000), help=f"use N connections ({Options.threads})")
    add("--target", metavar="N", type=build_range_parser(1, 10**9), help="limit workloads to N operations per second")
    given = {name: value for name, value in vars(parser.parse_args()).items() if value is not None}
    if "resp" in given and given.keys() & {"build", "nodes"}:
        parser.error("--resp starts no nodes: omit DIR and --nodes")
    build = given.pop("build", TARGET / "release").resolve()
    options = Options(**given)
    if options.skip_load and not options.resp:
        parser.error("--skip-load needs a cluster that has the records: add --resp")
    # YCSB's throttle overflows if a thread pauses for more than 2.1 s.
    if 0 < options.target < options.threads:
        parser.error(f"--target {options.target} is less than 1 per thread: use at least {options.threads}")
    return build, options


def find_java() -> str:
    """Returns the program of the JDK that Maven uses."""
    home = os.environ.get("JAVA_HOME")
    java = shutil.which("java", path=f"{home}/bin" if home else None)
    return java or sys.exit("java is needed to run YCSB: install a JDK 17 or later, and put it on PATH or in JAVA_HOME")


def check_local_requirements(build: Path) -> None:
    if not shutil.which(build / "coronetd"):
        sys.exit(f"{build} has no coronetd: run `cargo build --release`, or name another directory")
    if not shutil.which("taskset"):
        sys.exit("taskset is needed to pin nodes and client: install util-linux")
    for name, cpus in (("SERVER_CPU", servers.SERVER_CPU), ("LOAD_CPU", servers.LOAD_CPU)):
        if subprocess.run(["taskset", "-c", cpus, "true"], capture_output=True, check=False).returncode:
            sys.exit(f"CPU {cpus} is not available: set {name} to one of {sorted(os.sched_getaffinity(0))}")


def check_reachable(addresses: str) -> None:
    for address in addresses.split(","):
        host, port = address.split(":")
        try:
            socket.create_connection((host, int(port)), CONNECT_TIMEOUT_SECONDS).close()
        except (OSError, UnicodeError) as error:
            sys.exit(f"cannot connect to {address} ({error}): name the address of a node's `listen.resp`")


def build_binding() -> str:
    """Returns the class path."""
    pom = HERE / "pom.xml"
    sources = "".join(path.read_text() for path in (pom, *sorted(HERE.glob("src/**/*.java"))))
    arguments = ["-B", "-q", "-f", str(pom), "compiler:compile", "dependency:copy-dependencies"]
    directory = install.install_once(TARGET / "ycsb/binding", sources, "mvn", arguments)
    return f"{directory}/classes:{directory}/dependency/*"


def is_ready(client_port: int) -> bool:
    """A node is ready once it has reached the others and the cluster has its final version."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", client_port + HTTP_PORT_OFFSET, timeout=1)) as node:
        try:
            node.request("GET", "/readyz")
            return node.getresponse().status == http.HTTPStatus.OK
        except (OSError, http.client.HTTPException):
            return False


@contextlib.contextmanager
def start_cluster(build: Path, nodes: int, log: Path) -> Iterator[Cluster]:
    ports = [port + RESP_PORT_OFFSET for port in servers.PORTS[:nodes]]
    with servers.Server() as server:
        arguments = f"dev --nodes {nodes} --data-dir data --port {servers.PORT} --resp {ports[0]}"
        # After a request for /readyz, a node would wait 10 s for load balancers before it stops.
        server.launch(build / "coronetd", arguments, servers.PORT, {"CORONET_SHUTDOWN_DELAY": "0s"})
        try:
            server.wait_until(lambda: all(map(is_ready, servers.PORTS[:nodes])), "the nodes did not become ready")
            parent = server.pids[0]
            children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
            yield Cluster(",".join(f"127.0.0.1:{port}" for port in ports), (parent, *map(int, children)))
        finally:
            shutil.copy(server.get_directory(servers.PORT) / "log", log)


def run_phases(client: Client, cluster: Cluster, options: Options) -> list[Phase]:
    """Stops after the first phase with a problem."""
    phases = []
    for name in [*([] if options.skip_load else [LOAD]), *options.workloads]:
        phases.append(client.run_phase(name, cluster))
        if phases[-1].problems:
            break
    return phases


def describe_run(build: Path, options: Options, java: str) -> list[str]:
    jars = TARGET / "ycsb/binding/dependency"
    ycsb, jedis = (next(jars.glob(f"{name}-*.jar")).stem.removeprefix(f"{name}-") for name in ("core", "jedis"))
    java_version = machine.output(java, "--version").partition("\n")[0]
    pace = f"at {options.target:,} operations/s, latencies from the scheduled time" if options.target else "unthrottled"
    own_nodes = (
        f"{machine.output(build / 'coronetd', '--version')}: `coronetd dev --nodes {options.nodes}` "
        f"on CPU {servers.SERVER_CPU}, YCSB on CPU {servers.LOAD_CPU}"
    )
    return [
        f"the cluster at {options.resp}" if options.resp else own_nodes,
        f"YCSB {ycsb} with `dataintegrity`, Jedis {jedis}, {java_version}",
        f"{options.records:,} records, each a hash of 10 fields of 100 bytes; {options.operations:,} operations "
        f"per workload; {options.threads} threads, {pace}",
        f"load average before the run: {os.getloadavg()[0]:.1f}",
    ]


def is_default_run(options: Options) -> bool:
    has_settings = any(name.startswith("CORONET_") for name in os.environ)
    return options == Options() and not has_settings and (servers.SERVER_CPU, servers.LOAD_CPU) == ("0", "1")


def exit_on_signal(number: int, _frame: object) -> None:
    """An exception, unlike the default action, ends YCSB and the nodes. A second signal must not interrupt that."""
    for stop_signal in STOP_SIGNALS:
        signal.signal(stop_signal, signal.SIG_IGN)
    sys.exit(128 + number)


def main() -> None:
    build, options = parse_arguments()
    for stop_signal in STOP_SIGNALS:
        signal.signal(stop_signal, exit_on_signal)
    java = find_java()
    if options.resp:
        check_reachable(options.resp)
    else:
        check_local_requirements(build)
    pin = [] if options.resp else ["taskset", "-c", servers.LOAD_CPU]
    command = [*pin, java, "-cp", build_binding()]
    facts = describe_run(build, options, java)
    directory = Path(tempfile.mkdtemp(prefix=time.strftime("run-%Y%m%d-%H%M%S."), dir=TARGET / "ycsb"))
    print(f"YCSB's output is kept in {directory}", file=sys.stderr)

    with contextlib.ExitStack() as stack:
        if options.resp:
            cluster = Cluster(options.resp)
        else:
            cluster = stack.enter_context(start_cluster(build, options.nodes, directory / "coronetd.txt"))
        phases = run_phases(Client(command, options, directory), cluster, options)

    rows = [row for phase in phases for row in phase.format_rows(bool(options.target) and phase.name != LOAD)]
    report = "".join(f"- {fact}\n" for fact in facts) + "\n" + format_table(HEADS, rows)
    last = phases[-1]
    if last.problems or not is_default_run(options):
        print(report, flush=True)
    else:
        # The head of the result names the commit of the working directory.
        with contextlib.chdir(install.REPOSITORY), record_output("ycsb", "YCSB", "perf/ycsb/run.py"):
            print(report)
    if last.problems:
        sys.exit(f"FAILED in {last.name}: {'; '.join(last.problems)}\nsee {directory / last.name}.txt")


if __name__ == "__main__":
    main()
