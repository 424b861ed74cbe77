"""Starts three nodes of Apache Cassandra on loopback, without JMX."""

import contextlib
import json
import os
import re
import zipfile
from pathlib import Path

import install
import servers

NODES = len(servers.PORTS)
TOKENS_PER_NODE = 16
START_TIMEOUT_SECONDS = 240
# What cassandra_latest.yaml, the project's configuration for new clusters, changes on the path of a request.
RECOMMENDED: dict[str, object] = {
    "memtable": {"configurations": {"default": {"class_name": "TrieMemtable"}}},
    "memtable_allocation_type": "offheap_objects",
    "sstable": {"selected_format": "bti"},
    "default_compaction": {
        "class_name": "UnifiedCompactionStrategy",
        "parameters": {"scaling_parameters": "T4", "target_sstable_size": "1GiB"},
    },
    "storage_compatibility_mode": "NONE",
    "commitlog_disk_access_mode": "auto",
    "disk_access_mode": "mmap_index_only",
    "key_cache_size": "0MiB",
    "trickle_fsync": True,
}
ADAPTED: dict[str, object] = {
    # A memtable is flushed at a third of this: 64 MiB, as in Coronet. The default would hold half of the data.
    "memtable_offheap_space": "192MiB",
    # Until they are compiled, three nodes on one CPU miss the default timeouts.
    "read_request_timeout": "10s",
    "write_request_timeout": "10s",
    # Syncs a write before the reply, as the other stores do.
    "commitlog_sync": "batch",
}
# The options of the release for Java 17, with its smallest recommended heap.
JVM_OPTIONS = (
    "-Xms2G -Xmx2G -Xss256k -ea -da:net.openhft... -XX:+UseG1GC -XX:MaxGCPauseMillis=300 -XX:G1HeapRegionSize=16m"
    " -XX:MaxTenuringThreshold=2 -XX:+UnlockExperimentalVMOptions -XX:G1NewSizePercent=50"
    " -XX:InitiatingHeapOccupancyPercent=70 -XX:G1RSetUpdatingPauseTimePercent=5 -XX:+ParallelRefProcEnabled"
    " -XX:+AlwaysPreTouch -XX:+PerfDisableSharedMem -Dio.netty.tryReflectionSetAccessible=true"
    " -Dio.netty.allocator.useCacheForAllThreads=true -Dio.netty.allocator.maxOrder=11"
)
START_OPTIONS = (
    "-XX:-UseDynamicNumberOfCompilerThreads -XX:+ExitOnOutOfMemoryError -Djava.net.preferIPv4Stack=true"
    " -Dcassandra-foreground=yes"
    " -Dcassandra.storagedir=. -Dcassandra.skip_wait_for_gossip_to_settle=0 -Dlogback.configurationFile=logback.xml"
)
# Cassandra and its libraries reach into these packages of the JDK.
OPENED_PACKAGES = {
    "java.base": "java.io java.lang java.lang.module java.lang.ref java.lang.reflect java.math java.net java.nio"
    " java.util java.util.concurrent java.util.concurrent.atomic jdk.internal.loader jdk.internal.math"
    " jdk.internal.misc jdk.internal.module jdk.internal.ref jdk.internal.reflect jdk.internal.util sun.nio.ch",
    "java.rmi": "sun.rmi.registry sun.rmi.server",
    "java.sql": "java.sql",
    "jdk.management": "com.sun.management.internal",
}
LOGBACK = """<configuration>
  <appender name="out" class="ch.qos.logback.core.ConsoleAppender">
    <encoder><pattern>%date %level %msg%n</pattern></encoder>
  </appender>
  <root level="INFO"><appender-ref ref="out"/></root>
</configuration>
"""


class Cassandra:
    """An installation."""

    def __init__(self, overrides: dict[str, object] | None = None) -> None:
        self.adapted = ADAPTED | (overrides or {})
        self.java, self.java_version = install.find_java()
        self.jars = install.install_cassandra()
        self.main_jar = next(self.jars.glob("cassandra-all-*.jar"))
        self.name = f"Cassandra {self.main_jar.stem.removeprefix('cassandra-all-')}"
        self.jemalloc = install.install_conda("libjemalloc") / "lib/libjemalloc.so.2"

    def describe(self) -> str:
        return (
            f"{self.name} runs on {self.java_version}, with jemalloc and the settings that it recommends for new"
            " clusters (`perf/peers/cassandra.py`). Requests are prepared, and each goes to a replica."
        )

    def start(self, server: servers.Server) -> None:
        for node, port in enumerate(servers.PORTS):
            settings = build_settings(node) | self.adapted
            self.write_files(server.get_directory(port), settings)
            server.launch(self.java, "@options", port, {"LD_PRELOAD": str(self.jemalloc)})

        def is_ready() -> bool:
            # The compilers run beside the generator, so that the nodes reach their steady state sooner.
            for thread in find_compiler_threads(server.pids):
                os.sched_setaffinity(int(thread.name), {int(servers.LOAD_CPU)})
            logs = [(server.get_directory(port) / "log").read_text(errors="replace") for port in servers.PORTS]
            # A node can log one peer several times.
            have_met = all(len(set(re.findall(r"(\S+) is now UP", log))) >= NODES - 1 for log in logs)
            return have_met and all(map(servers.is_listening, servers.PORTS))

        server.wait_until(is_ready, "the nodes of Cassandra did not start or meet", START_TIMEOUT_SECONDS)
        addresses = ",".join(f"127.0.0.1:{port}" for port in servers.PORTS)
        server.options = f"--cassandra {addresses}"

    def write_files(self, directory: Path, settings: dict[str, object]) -> None:
        directory.mkdir(exist_ok=True)
        # JSON is YAML.
        (directory / "cassandra.yaml").write_text(json.dumps(settings, indent=2))
        (directory / "logback.xml").write_text(LOGBACK)
        with zipfile.ZipFile(self.main_jar) as jar:
            (directory / "hotspot_compiler").write_bytes(jar.read("META-INF/hotspot_compiler"))
        options = [
            *JVM_OPTIONS.split(),
            *START_OPTIONS.split(),
            *(
                f"--add-opens={module}/{package}=ALL-UNNAMED"
                for module, packages in OPENED_PACKAGES.items()
                for package in packages.split()
            ),
            "-XX:CompileCommandFile=hotspot_compiler",
            f"-Dcassandra.config={(directory / 'cassandra.yaml').absolute().as_uri()}",
            f"-javaagent:{next(self.jars.glob('jamm-*.jar'))}",
            f"-Dcassandra.libjemalloc={self.jemalloc}",
            "-cp",
            os.pathsep.join(map(str, sorted(self.jars.glob("*.jar")))),
            "org.apache.cassandra.service.CassandraDaemon",
        ]
        (directory / "options").write_text("".join(f'"{option}"\n' for option in options))


def build_settings(node: int) -> dict[str, object]:
    """All nodes are seeds with fixed tokens, so that they can start at the same time."""
    tokens = NODES * TOKENS_PER_NODE
    seeds = ",".join(f"127.0.0.1:{port + 1}" for port in servers.PORTS)
    return {
        **RECOMMENDED,
        "cluster_name": "peers",
        "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
        "endpoint_snitch": "SimpleSnitch",
        "num_tokens": TOKENS_PER_NODE,
        "initial_token": ",".join(str(2**64 * n // tokens - 2**63 + 1) for n in range(node, tokens, NODES)),
        "seed_provider": [
            {"class_name": "org.apache.cassandra.locator.SimpleSeedProvider", "parameters": [{"seeds": seeds}]}
        ],
        "listen_address": "127.0.0.1",
        "rpc_address": "127.0.0.1",
        "native_transport_port": servers.PORTS[node],
        "storage_port": servers.PORTS[node] + 1,
    }


def check_replication(server: servers.Server) -> None:
    """The generator names its keyspace after the number of nodes that it found."""
    if not all((server.get_directory(port) / f"data/coronet_bench_n{NODES}").exists() for port in servers.PORTS):
        server.fail(f"Cassandra does not store {NODES} replicas: its nodes had not met")


def find_compiler_threads(pids: list[int]) -> list[Path]:
    """Returns their directories in /proc; none for a process that is no JVM."""
    threads = []
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").glob("*"):
            # Other threads may end at any time.
            with contextlib.suppress(OSError):
                if "CompilerThre" in (thread / "comm").read_text():
                    threads.append(thread)
    return threads


def read_compiler_seconds(pids: list[int]) -> float:
    threads = find_compiler_threads(pids)
    return float(sum(servers.read_cpu_seconds(thread.relative_to("/proc")) for thread in threads))
