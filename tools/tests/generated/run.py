#!/usr/bin/env python3
"""Runs the programs of generated clients while their node is killed. Nothing may be lost or doubled.

Uses the test build of the nodes, and 30 ports from PORT on.
"""

import os
import signal
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.path.insert(0, str(ROOT / "perf"))
from local_nodes import PORT, start_empty_nodes

WORK = ROOT / "target/generated"
JAVA = WORK / "java"
PROGRAMS = {
    "Java": ["java", "-cp", f"{JAVA}:{JAVA}/coronet/target/classes:{JAVA}/coronet/target/dependency/*", "Cart"],
    "Go": [WORK / "go/cart"],
    "TypeScript": ["node", WORK / "typescript-fetch/out/cart.js"],
}
EXPECTED = ["cart 200", "coupons 100", "visits 100", "note knock+ring"]


def run_program(command):
    urls = [f"http://127.0.0.1:{int(PORT) + 10 * node + 2}" for node in range(3)]
    with (
        start_empty_nodes(ROOT / "target/debug", 3) as nodes,
        subprocess.Popen(["timeout", "300", *command, *urls], stdout=subprocess.PIPE, text=True) as program,
    ):
        lines = []
        for line in program.stdout:
            lines.append(line.strip())
            if line == "round 30\n":
                os.kill(int(nodes.pids[0]), signal.SIGKILL)
        assert nodes.run_command("ping", check=False).returncode, "the program's first node still runs"
        return lines[100:]


subprocess.run([Path(__file__).with_name("build"), WORK], check=True)
for language, command in PROGRAMS.items():
    found = run_program(command)
    print(language, found)
    if found != EXPECTED:
        sys.exit(f"expected {EXPECTED}")
