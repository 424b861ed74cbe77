"""An application on the Python client. Its argument is the address of an empty standalone node."""

import asyncio
import sys

import coronet
from coronet import Mutation


def merge_carts(siblings: list[coronet.Sibling]) -> bytes:
    return b" ".join(sorted({item for cart in siblings for item in cart.value.split()}))


def use_values(carts: coronet.Client) -> None:
    empty = carts.get("anna", r="quorum")
    print("empty", empty.value, empty.siblings)
    carts.put("anna", "milk", context=empty.context, w="all", durability="durable")
    carts.put("anna", b"tea", context=empty.context)
    print("siblings", sorted(sibling.value for sibling in carts.get("anna").siblings))
    print("merged", carts.update("anna", merge_carts).value)
    written = carts.put("ben", "jam", ttl=3600)
    print("expires", carts.get("ben").siblings[0].expires_at is not None, written.info.acks)
    print("listed", sorted((listed.key, listed.size) for listed in carts.list_keys(page_size=1)))
    carts.delete("ben", context=written.context)
    print("many", [isinstance(read, coronet.GetResponse) and read.value for read in carts.multi_get(["anna", "ben"])])


def use_types_and_feed(carts: coronet.Client) -> None:
    batch = carts.read_changes("order", "now")
    print("count", carts.mutate("order", Mutation.increment(6).at("eggs")).result)
    carts.mutate("order", Mutation.add_members("gift").at("options"))
    carts.mutate("order", Mutation.assign_fields({"name": "anna"}))
    print("typed", carts.get("order").typed_value == {b"eggs": 6, b"options": {b"gift"}, b"name": b"anna"})
    while not batch.changes:
        batch = carts.read_changes("order", batch.position)
    print("changed", batch.changes[0].key)


async def read_async(address: str) -> None:
    async with coronet.AsyncClient(address, request_timeout=60) as client:
        print("async", (await client.keyspace("carts").get("anna")).value)


with coronet.Client(sys.argv[1], name="shop", request_timeout=60) as shop:
    print("created", shop.create_keyspace("carts", feed="1MiB").name)
    use_values(shop.keyspace("carts"))
    use_types_and_feed(shop.keyspace("carts"))
    asyncio.run(read_async(sys.argv[1]))
    print("altered", shop.alter_keyspace("carts", conflicts="lww").settings["conflicts"])
    shop.drop_keyspace("carts")
    print("keyspaces", [keyspace.name for keyspace in shop.list_keyspaces()])
    print("node", shop.topology(), shop.route("anna").partition, len(shop.stats()) > 0)
    try:
        shop.put("anna", "milk", context=b"forged")
    except coronet.ServerError as error:
        print("refused", error.code == coronet.ErrorCode(0x200A), error.possibly_applied)
