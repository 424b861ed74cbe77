"""The cluster client of GLIDE with default settings, for failover.py."""

import asyncio
import sys

from glide import GlideClusterClient, GlideClusterClientConfiguration, Logger, LogLevel, NodeAddress


async def use_key(client: GlideClusterClient, key: str, value: str) -> None:
    await client.set(key, value)
    assert await client.get(key) == value.encode(), "wrong value"
    await client.incr(f"{key}:count")


async def main(prefix: str, *addresses: str) -> None:
    # Its log would go to the standard output.
    Logger.set_logger_config(LogLevel.OFF)
    nodes = [NodeAddress(host, int(port)) for host, port in (it.split(":") for it in addresses)]
    client = await GlideClusterClient.create(GlideClusterClientConfiguration(nodes))
    while line := await asyncio.to_thread(sys.stdin.readline):
        uses = [use_key(client, f"{prefix}{key}", line) for key in range(12)]
        errors = [repr(error) for error in await asyncio.gather(*uses, return_exceptions=True) if error]
        print(errors[0] if errors else "ok", flush=True)


asyncio.run(main(*sys.argv[1:]))
