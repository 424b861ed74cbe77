"""The cluster client of redis-py with default settings, for failover.py."""

import sys
from concurrent.futures import ThreadPoolExecutor

from redis.cluster import ClusterNode, RedisCluster

prefix, *ports = sys.argv[1:]
client = RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", int(port)) for port in ports])


def use_key(key: str, value: str) -> None:
    client.set(key, value)
    assert client.get(key) == value.encode(), "wrong value"
    client.incr(f"{key}:count")


with ThreadPoolExecutor(12) as pool:
    for line in sys.stdin:
        uses = [pool.submit(use_key, f"{prefix}{key}", line) for key in range(12)]
        errors = [repr(use.exception()) for use in uses if use.exception()]
        print(errors[0] if errors else "ok", flush=True)
