"""The cluster client of redis-py with default settings, for failover.py."""

import sys
from concurrent.futures import ThreadPoolExecutor

from redis.cluster import ClusterNode, RedisCluster

prefix, *addresses = sys.argv[1:]
client = RedisCluster(startup_nodes=[ClusterNode(*address.split(":")) for address in addresses])
SOURCE = "return redis.call('incr', KEYS[1])"
# Another text, so that EVAL does not cache it for EVALSHA.
script = client.register_script(f"{SOURCE} -- registered")
INCREMENTS = [client.incr, lambda key: client.eval(SOURCE, 1, key), lambda key: script([key])]


def use_key(number: int, value: str) -> None:
    key = f"{prefix}{number}"
    client.set(key, value)
    assert client.get(key) == value.encode(), "wrong value"
    INCREMENTS[number % len(INCREMENTS)](f"{key}:count")


with ThreadPoolExecutor(12) as pool:
    for line in sys.stdin:
        uses = [pool.submit(use_key, number, line) for number in range(12)]
        errors = [repr(use.exception()) for use in uses if use.exception()]
        print(errors[0] if errors else "ok", flush=True)
