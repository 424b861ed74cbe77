"""What ordered writes cost on disk: overwrites of data of 20 times the cache, and the removal of large values."""

import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from cached import PIPELINED, VALUE_BYTES, Costs
from cluster import Cluster, start_clusters, wait_for_compactions

REPLICAS = 3
# A scale model with the smallest memtable, so that a pass over the data takes seconds.
CACHE_KIB = 1280
SETTINGS = {
    "CORONET_MEMORY_BLOCK_CACHE": f"{CACHE_KIB}KiB",
    "CORONET_MEMORY_MEMTABLE": "1MiB",
    "CORONET_PARTITIONS": "64",
    # The nodes fill new segments with zeros; small ones are reused before the measurement begins.
    "CORONET_WRITE_WAL_SEGMENT": "8MiB",
}
POLICY = "bounded(level1=3MiB,table=4MiB)"
# What a key takes beside its value, roughly.
OVERHEAD_BYTES = 100
BURSTS_PER_PASS = 16
BURSTS_PER_TURN = 3

LARGE_KEYS = [f"file{number}" for number in range(12)]
LARGE_VALUE_BYTES = 1_000_000
# Long enough for the third replica. A longer wait would also count the reads of background jobs.
TRAILING_READ_SECONDS = 0.2

# Removes the large values of a database.
type Removal = Callable[[Cluster, int], None]


def compare_overwrites(builds: Sequence[Path], nodes: int, turns: int) -> list[Costs]:
    """Each side has a cluster of its own, so a compaction counts for the writes that caused it, whenever it runs.

    Both sides get the same keys at the same rate. Compactions come in cycles, so the result is a ratio of sums.
    """
    keys = 20 * (CACHE_KIB << 10) // (VALUE_BYTES + OVERHEAD_BYTES) * nodes // REPLICAS
    load, burst = f"{PIPELINED} --keys {keys} --value-size {VALUE_BYTES}", keys // BURSTS_PER_PASS
    with start_clusters([build for build in builds for _ in range(2)], nodes, SETTINGS) as clusters:

        def overwrite(seeds: range) -> list[float]:
            for seed in seeds:
                for cluster in clusters:
                    cluster.run_bench("data", f"{load} --read-percent 0 --requests {burst} --seed {seed}")
            wait_for_compactions(clusters)
            return [cluster.read_cpu_micros() for cluster in clusters]

        for cluster, kind in zip(clusters, ["", "--linearizable"] * len(builds), strict=True):
            cluster.run_command(f"keyspace create data --compaction {POLICY} {kind}")
            cluster.run_bench("data", f"{load} --load-only")
        before = overwrite(range(1000, 1000 + BURSTS_PER_PASS // 4))
        after = overwrite(range(turns * BURSTS_PER_TURN))
    micros = [(new - old) / (turns * BURSTS_PER_TURN * burst) for old, new in zip(before, after, strict=True)]
    return [Costs(plain, ordered, ordered / plain) for plain, ordered in zip(micros[::2], micros[1::2], strict=True)]


def replace_values(cluster: Cluster, database: int) -> None:
    with cluster.connect(database) as connection:
        connection.send([["SET", key, "x"] for key in LARGE_KEYS])
        connection.expect("+OK", len(LARGE_KEYS))


def delete_values(cluster: Cluster, database: int) -> None:
    with cluster.connect(database) as connection:
        connection.send([["DEL", key] for key in LARGE_KEYS])
        connection.expect(":1", len(LARGE_KEYS))


def flush_database(cluster: Cluster, database: int) -> None:
    with cluster.connect(database) as connection:
        connection.call(["FLUSHDB"], "+OK")


def truncate_keyspace(cluster: Cluster, database: int) -> None:
    cluster.run_command(f"truncate db{database} --yes")


def count_read_bytes(build: Path, nodes: int, removals: Sequence[tuple[Removal, str]]) -> list[float]:
    """Each removal comes with the options of its keyspace. Returns its bytes read from all disks, per key."""
    settings = SETTINGS | {"CORONET_MEMORY_MEMTABLE": "4MiB"}
    counts = []
    with start_clusters([build], nodes, settings) as [cluster]:
        for node in range(nodes):
            cluster.run_command("scrub --rate 0", node)
        for database, (_, options) in enumerate(removals, 1):
            cluster.run_command(f"keyspace create db{database} {options}")
            with cluster.connect(database) as connection:
                for key in LARGE_KEYS:
                    connection.call(["SET", key, os.urandom(LARGE_VALUE_BYTES)], "+OK")
        wait_for_compactions([cluster])
        for database in range(1, len(removals) + 1):
            cluster.run_command(f"compact db{database} --all-nodes")
        wait_for_compactions([cluster])
        for database, (remove, _) in enumerate(removals, 1):
            before = cluster.count_disk_bytes("read_bytes")
            remove(cluster, database)
            time.sleep(TRAILING_READ_SECONDS)
            counts.append((cluster.count_disk_bytes("read_bytes") - before) / len(LARGE_KEYS))
    return counts
