"""Installs pinned versions of the peers into target/peers."""

import os
import platform
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
PREFIX = REPOSITORY / "target/peers"
CONDA_VERSIONS = {
    "etcd": "3.4.16",
    "kvrocks": "2.14.0",
    "libjemalloc": "5.3.0",
    "valkey-server": "9.1.0",
}
POM = Path(__file__).with_name("pom.xml")
COPY_DEPENDENCIES = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies"


def run_tool(tool: str, arguments: Sequence[str | Path], purpose: str) -> None:
    if not shutil.which(tool):
        sys.exit(f"{tool} is needed to {purpose}: install it and put it on PATH")
    print(f"running {tool} to {purpose}", file=sys.stderr)
    if subprocess.run([tool, *arguments], cwd=REPOSITORY, stdout=sys.stderr, check=False).returncode:
        sys.exit(f"{tool} failed to {purpose}: see its output above")


def install_once(directory: Path, version: str, tool: str, arguments: Sequence[str | Path]) -> Path:
    """Replaces `directory` unless an installation of `version` has completed there."""
    stamp = directory / "installed"
    if not stamp.exists() or stamp.read_text() != version:
        shutil.rmtree(directory, ignore_errors=True)
        run_tool(tool, arguments, f"install {directory.name}")
        stamp.write_text(version)
    return directory


def install_conda(package: str) -> Path:
    """Returns the prefix. Each package has its own, because Redis and Valkey exclude each other."""
    pinned = f"{package}={CONDA_VERSIONS[package]}"
    options = ["create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge"]
    return install_once(PREFIX / package, pinned, "micromamba", [*options, "--prefix", PREFIX / package, pinned])


def install_cassandra() -> Path:
    """Returns the directory of the jars."""
    jars = PREFIX / "cassandra"
    classifier = "linux-aarch_64" if platform.machine() == "aarch64" else "linux-x86_64"
    properties = ["-DincludeScope=runtime", f"-DoutputDirectory={jars}", f"-Dplatform={classifier}"]
    return install_once(jars, POM.read_text(), "mvn", ["-B", "-q", "-f", POM, COPY_DEPENDENCIES, *properties])


def find_java() -> tuple[str, str]:
    """Returns the program and its version."""
    for directory in (os.environ.get("JAVA_HOME", "") + "/bin", None):
        if java := shutil.which("java", path=directory):
            output = subprocess.run([java, "--version"], capture_output=True, text=True, check=False).stdout
            version = output.partition("\n")[0]
            if version.partition(" ")[2].startswith("17"):
                return java, version
    sys.exit("Cassandra 5.0 is measured on Java 17: install it, and put it on PATH or set JAVA_HOME")
