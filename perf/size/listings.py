"""What a listing of three keys costs three nodes, at two numbers of partitions."""

import json
import math
import re
from pathlib import Path

from local_nodes import Nodes, start_empty_nodes

NODES = 3
# Counts of partitions are powers of two, so the factor is 16.
PARTITIONS = (64, 1024)
KEYS = ["few/1", "few/2", "few/3"]
# Background jobs scan too, and a new cluster needs a moment for its version: the cheapest attempt counts.
ATTEMPTS = 20


def count_scans(nodes: Nodes) -> int:
    reports = (json.loads(nodes.run_command("stats --json", node=node).stdout) for node in range(NODES))
    return sum(report["keyspace.0.scans"] for report in reports)


def measure_listing(nodes: Nodes) -> tuple[float, int]:
    """Returns the requests to replicas and the scans of their engines."""
    before = count_scans(nodes)
    listing = nodes.run_command("ls few/ --explain")
    requests = len(re.findall(r"request .* list a partition", listing.stderr.decode()))
    if sorted(listing.stdout.decode().split()) != KEYS or requests == 0:
        raise RuntimeError(f"unexpected listing: {listing}")
    # An explanation ends after 64 steps.
    return math.inf if b"only the first" in listing.stderr else requests, count_scans(nodes) - before


def measure_cluster(binaries: Path, port: int, partitions: int) -> tuple[float, int]:
    with start_empty_nodes(binaries, NODES, settings={"CORONET_PARTITIONS": str(partitions)}, port=port) as nodes:
        for key in KEYS:
            nodes.run_command(f"put {key} value --w all")
        return min(measure_listing(nodes) for _ in range(ATTEMPTS))


def measure(binaries: Path, port: int) -> list[tuple[str, str, float, float]]:
    small, large = (measure_cluster(binaries, port, partitions) for partitions in PARTITIONS)
    sizes = f"{PARTITIONS[0]} and {PARTITIONS[1]:,} partitions"
    return [
        ("listing of 3 keys, requests to replicas", sizes, small[0], large[0]),
        ("listing of 3 keys, scans of engines", sizes, small[1], large[1]),
    ]
