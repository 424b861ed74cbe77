"""Local nodes with keys of 1 KiB, and the loads that the scripts in `perf` put on them."""

import contextlib
import json
import os
import pathlib
import subprocess
import time

PORT = os.environ.get("PORT", "16020")
# After the load, the nodes clear the pages of their memory reserve; that is no cost of a read.
SETTLE_SECONDS = 3
KEYS = 50_000
SHAPES = {
    1: "--connections 50 --depth 16 --pin 1",
    3: "--connections 24 --depth 8",
    6: "--connections 24 --depth 8",
}
# By number of nodes and name: options of `coronet bench`, seconds of warm-up, seconds of measurement.
LOADS = {
    1: {"GET": ("--read-percent 100", 1, 2), "PUT": ("--read-percent 0", 3, 4)},
    3: {
        "GET, R = 1": ("--read-percent 100 --r 1", 1, 2),
        "GET, R = 2": ("--read-percent 100 --r 2", 1, 2),
        "PUT, W = 2": ("--read-percent 0 --w 2", 3, 4),
    },
}


class Nodes:
    def __init__(self, build, port=PORT):
        """`build` is a directory with a coronetd and a coronet that speaks its protocol."""
        self.build = build
        self.port = int(port)
        self.pids = []

    def build_command(self, arguments, node=0):
        return [self.build / "coronet", "--addr", f"127.0.0.1:{self.port + 10 * node}", *arguments.split()]

    def run_command(self, arguments, check=True, node=0):
        return subprocess.run(self.build_command(arguments, node), capture_output=True, check=check)

    def build_bench(self, options):
        pids = ",".join(self.pids)
        shape = "" if "--connections" in options else SHAPES[len(self.pids)]
        shape += "" if "--keys" in options else f" --keys {KEYS}"
        return self.build_command(f"bench --json --quiet --strict --server-pid {pids} {shape} {options}")

    def run_bench(self, options):
        return subprocess.run(self.build_bench(options), capture_output=True, check=True)

    def measure_cost(self, load):
        """Returns the CPU time of all nodes per request, in microseconds."""
        options, warmup, seconds = load
        report = json.loads(self.run_bench(f"{options} --warmup {warmup} --seconds {seconds}").stdout)
        return report["server"]["micros_per_request"]


@contextlib.contextmanager
def start_empty_nodes(build, count, cores=1, settings=None, port=PORT, options=()):
    """Yields nodes that serve. `settings` maps environment variables to their values."""
    nodes = Nodes(build, port)
    command = [build / "coronetd", "dev", "--nodes", str(count), "--cores", str(cores), "--port", str(port), *options]
    environment = os.environ | (settings or {})
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as parent:
        try:
            for _ in range(100):
                if nodes.run_command("put probe x --w all --strict", check=False).returncode == 0:
                    break
                time.sleep(0.1)
            time.sleep(1)  # until the other nodes have met, too
            children = pathlib.Path(f"/proc/{parent.pid}/task/{parent.pid}/children").read_text()
            nodes.pids = children.split() or [str(parent.pid)]
            yield nodes
        finally:
            parent.terminate()


@contextlib.contextmanager
def start_nodes(build, count, port=PORT, options=(), settings=None):
    """Yields nodes that have all keys."""
    with start_empty_nodes(build, count, settings=settings, port=port, options=options) as nodes:
        nodes.run_bench("--load-only --w all")
        time.sleep(SETTLE_SECONDS)
        yield nodes
