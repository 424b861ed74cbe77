"""Both clients against real `coronetd` processes."""

import asyncio
import os
import pickle
import shutil
import ssl
import time
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest import IsolatedAsyncioTestCase, TestCase

from coronet import (
    AccessError,
    AsyncClient,
    Change,
    Client,
    ConditionFailedError,
    ConnectError,
    CoronetError,
    ErrorCode,
    GetResponse,
    Mutation,
    ReplyFlags,
    ServerError,
    SiblingsError,
    TlsFiles,
)

from .process import (
    CLUSTER_ADDRESSES,
    SECURE_ADDRESS,
    STANDALONE_ADDRESS,
    offset_port,
    run_coronet,
    run_node,
)
from .support import LONG_TIMEOUTS, poll_for
from .wire import find_partition


class StandaloneTest(TestCase):
    client: Client

    @classmethod
    def setUpClass(cls) -> None:
        directory = Path(cls.enterClassContext(TemporaryDirectory()))
        cls.enterClassContext(run_node(directory, STANDALONE_ADDRESS, cores=2))
        cls.client = cls.enterClassContext(Client(STANDALONE_ADDRESS, **LONG_TIMEOUTS))

    def test_concurrent_writes_are_siblings_until_an_update_merges_them(self) -> None:
        context = self.client.get("cart").context
        self.client.put("cart", "a", context=context)
        self.client.put("cart", "b", context=context)
        merged = self.client.update(
            "cart", lambda siblings: b"".join(sorted(sibling.value for sibling in siblings))
        )
        self.assertEqual([sibling.value for sibling in merged.siblings], [b"ab"])
        for item in ("eggs", "tea"):
            self.client.put("cart", item, context=merged.context)
        found = self.client.get("cart")
        self.assertRaises(SiblingsError, lambda: found.value)
        self.assertRaises(SiblingsError, lambda: found.typed_value)
        self.assertEqual(found.newest_value, b"tea")
        seen = self.client.put("cart", "milk", context=found.context).context
        for _ in range(2):
            self.client.put("cart", "jam", context=seen)
        self.assertEqual(self.client.get("cart").value, b"jam")
        self.client.delete("cart", context=self.client.get("cart").context)
        self.assertIsNone(self.client.get("cart").value)

    def test_false_condition_raises_with_the_current_value(self) -> None:
        absent = self.client.get_linearizable("seat").unchanged
        first = self.client.put_if("seat", "ann", absent)
        self.client.put_if("seat", "bob", first.context)
        for condition in absent, first.context:
            with self.assertRaises(ConditionFailedError) as caught:
                self.client.put_if("seat", "eve", condition)
            self.assertEqual(caught.exception.current.value, b"bob")
        self.client.delete_if("seat", caught.exception.current.unchanged)
        self.assertRaises(ConditionFailedError, self.client.delete_if, "seat", "present")

    def test_linearizable_keyspace_serves_plain_requests(self) -> None:
        self.client.create_keyspace("ids", linearizable=True)
        ids = self.client.keyspace("ids")
        self.assertEqual([ids.mutate("n", Mutation.increment(1)).result for _ in range(3)], [1, 2, 3])
        written = ids.put("k", "v", ttl=600)
        self.assertEqual(ids.get("k").value, b"v")
        ids.delete("k", context=written.context)
        self.assertIsNone(ids.get("k").value)

    def test_timedelta_is_a_duration(self) -> None:
        hour = timedelta(hours=1)
        with Client(STANDALONE_ADDRESS, request_timeout=hour, connect_timeout=hour) as client:
            created = client.create_keyspace("hourly", ttl=hour)
            self.assertEqual(created, client.create_keyspace("hourly", ttl="1h"))
            client.put("daily", "v", ttl=24 * hour, timeout=hour)
            (found,) = client.get("daily").siblings
        self.assertEqual(round(((found.expires_at or 0) - (found.hlc >> 12) / 1e6) / 3600), 24)

    def test_write_repeated_with_its_token_does_not_undo_a_later_one(self) -> None:
        token = os.urandom(16)
        first = self.client.put("once", "old", token=token)
        self.client.put("once", "new", context=first.context)
        self.client.put("once", "old", token=token)
        self.assertEqual([sibling.value for sibling in self.client.get("once").siblings], [b"new"])

    def test_feed_reports_writes_and_deletions_with_their_contexts(self) -> None:
        self.client.create_keyspace("watched", feed="1MiB")
        watched = self.client.keyspace("watched")
        position = watched.read_changes("a").position
        written = watched.put("a", "1")
        watched.put("b", "2")
        watched.delete("a")
        changes: list[Change] = []
        for _ in poll_for("the feed is read to its end"):
            batch = watched.read_changes("a", position)
            changes += batch.changes
            position = batch.position
            if batch.is_caught_up and not batch.missing_nodes:
                break
        values = [(change.key, [found.value for found in change.siblings]) for change in changes]
        self.assertEqual(values, [(b"a", [b"1"]), (b"a", [])])
        self.assertEqual(changes[0].hlc, written.hlc)
        self.assertEqual(changes[1].context, watched.get("a").context)

    def test_oldest_position_is_valid_until_the_feed_is_switched_off(self) -> None:
        self.client.create_keyspace("paused", feed="1MiB")
        paused = self.client.keyspace("paused")
        paused.put("a", "1")
        position = paused.read_changes("a", "oldest").position
        for _ in poll_for("the feed reports the write"):
            if changes := paused.read_changes("a", position).changes:
                break
        self.assertEqual([change.key for change in changes], [b"a"])
        for feed, code in [("off", ErrorCode.NO_FEED), ("1MiB", ErrorCode.POSITION_TOO_OLD)]:
            self.client.alter_keyspace("paused", feed=feed)
            paused.put("a", feed)
            with self.assertRaises(ServerError) as raised:
                paused.read_changes("a", position)
            self.assertEqual(raised.exception.code, code)

    def test_repeated_mutations_change_a_typed_value_once(self) -> None:
        for mutation, result in [
            (Mutation.increment(-3).at("stats", "score"), -3),
            (Mutation.add_members("a", "b").at("tags"), 2),
            (Mutation.remove_members("a").at("tags"), 1),
            (Mutation.assign_fields({"name": "ann", "city": "rome"}), 2),
            (Mutation.assign("bea").at("name"), 0),
            (Mutation.remove_fields("city"), 1),
            (Mutation.touch(), 1),
        ]:
            for token in [os.urandom(16)] * 2:
                self.assertEqual(self.client.mutate("user", mutation, token=token).result, result)
        expected = {b"name": b"bea", b"stats": {b"score": -3}, b"tags": {b"b"}}
        found = self.client.get("user")
        copy = pickle.loads(pickle.dumps(found))
        self.assertEqual((copy, copy.typed_value), (found, expected))
        with self.assertRaises(ServerError) as raised:
            self.client.mutate("user", Mutation.increment())
        self.assertEqual(raised.exception.code, ErrorCode.WRONG_TYPE)

    def test_salted_key_spreads_its_writes_and_reads_the_last(self) -> None:
        hot = self.client.salted("hot", 3)
        for value in "abcd":
            hot.put(value)
        self.assertEqual((hot.get(), len(hot.siblings())), (b"d", 3))
        self.assertEqual(hot.update(lambda found: found[0].value * 2).value, b"bb")
        hot.delete()
        self.assertEqual(list(self.client.list_keys("hot")), [])

    def test_administration_reaches_the_node(self) -> None:
        self.client.admin("create-checkpoint", "daily")
        self.assertEqual(self.client.admin("list-checkpoints")["complete.daily"], 1)
        for _ in poll_for("the node is ready"):
            if self.client.node_status()["readiness"] == "ok":
                break
        self.assertRaises(ValueError, self.client.admin, "repair")

    def test_touch_of_a_plain_value_needs_a_lifetime(self) -> None:
        self.client.put("plain", "v")
        with self.assertRaisesRegex(ServerError, "time to live"):
            self.client.mutate("plain", Mutation.touch())
        self.assertEqual(self.client.mutate("absent", Mutation.touch(), ttl=60).result, 0)

    def test_large_values_round_trip(self) -> None:
        value = os.urandom(4_000_000)
        self.client.put("large", value)
        self.assertTrue(self.client.get("large").value == value)

    def test_stats_and_route_return_the_replies_of_the_node(self) -> None:
        self.assertTrue(any(name.startswith("node.") for name in self.client.stats()))
        self.assertIsNone(self.client.topology())
        for key in (b"k" * length for length in range(1, 300, 13)):
            self.assertEqual(self.client.route(key).partition, find_partition(key, 1024))
            self.assertNotIn(ReplyFlags.FORWARDED, self.client.get(key).info.flags)

    def test_ttl_and_explanation_come_back(self) -> None:
        self.client.put("session", "", ttl=3600)
        response = self.client.get("session", explain=True)
        self.assertEqual(response.value, b"")
        self.assertIsNotNone(response.siblings[0].expires_at)
        self.assertTrue(response.info.explanation)

    def test_keyspace_has_its_own_keys_until_it_is_dropped(self) -> None:
        self.client.create_keyspace("docs", conflicts="lww")
        altered = self.client.alter_keyspace("docs", compression="lz4")
        self.assertIn(altered, self.client.list_keyspaces())
        docs = self.client.keyspace("docs")
        keys = [b"\xff%d" % number for number in range(10)]
        for key in keys:
            docs.put(key, key)
        self.assertEqual(sorted(listed.key for listed in docs.list_keys(page_size=3)), keys)
        results = docs.multi_get(keys)
        self.assertEqual(
            [result.value for result in results if isinstance(result, GetResponse)], keys
        )
        self.assertIsNone(self.client.get(keys[0]).value)
        self.client.drop_keyspace("docs")
        self.assertNotIn("docs", [keyspace.name for keyspace in self.client.list_keyspaces()])


class SecurityTest(TestCase):
    directory: Path
    password: bytes

    @classmethod
    def setUpClass(cls) -> None:
        directory = cls.directory = Path(cls.enterClassContext(TemporaryDirectory()))
        run_coronet(directory, "certs create . --node 127.0.0.1 --client admin")
        run_coronet(directory, "user add admin --certificate --grant all")
        cls.password = run_coronet(directory, "user add shop --grant all:default/shop/").strip()
        node = run_node(
            directory,
            SECURE_ADDRESS,
            cores=1,
            tls_cert="node-127.0.0.1.crt",
            tls_key="node-127.0.0.1.key",
            tls_ca="ca.crt",
            auth_users="users.toml",
        )
        cls.enterClassContext(node)

    def setUp(self) -> None:
        self.tls = ssl.create_default_context(cafile=self.directory / "ca.crt")

    def connect(self, **options: Any) -> Client:
        return self.enterContext(Client(SECURE_ADDRESS, **LONG_TIMEOUTS, **options))

    def test_user_with_a_password_has_only_its_rights(self) -> None:
        client = self.connect(tls=self.tls, user="shop", password=self.password)
        client.put("shop/a", bytes(100_000))
        self.assertEqual(client.get("shop/a").value, bytes(100_000))
        self.assertRaisesRegex(AccessError, "denied", client.get, "other")

    def test_certificate_logs_its_user_in_and_an_ssl_context_names_the_way(self) -> None:
        files = [self.directory / name for name in ("ca.crt", "user-admin.crt", "user-admin.key")]
        self.connect(tls=TlsFiles(*files)).put("other", "v")
        self.tls.load_cert_chain(*files[1:])
        self.assertRaisesRegex(AccessError, "TlsFiles", self.connect, tls=self.tls)
        self.tls.check_hostname = False
        self.assertRaisesRegex(ValueError, "TlsFiles", self.connect, tls=self.tls)

    def test_new_connections_use_renewed_files(self) -> None:
        own = Path(self.enterContext(TemporaryDirectory()))
        run_coronet(own, "certs create . --client admin")
        tls = TlsFiles(own / "ca.crt", own / "user-admin.crt")
        self.assertRaisesRegex(ConnectError, "not trusted", self.connect, tls=tls)
        shutil.copy(self.directory / "ca.crt", own)
        self.assertRaisesRegex(AccessError, "does not trust", self.connect, tls=tls)
        # Without its key, the new certificate is not used yet.
        shutil.copy(self.directory / "user-admin.crt", own)
        self.assertRaisesRegex(AccessError, "does not trust", self.connect, tls=tls)
        shutil.copy(self.directory / "user-admin.key", own)
        self.connect(tls=tls).put("other", "v")

    def test_login_survives_a_new_reading_of_the_clock(self) -> None:
        client = self.connect(tls=self.tls, user="shop", password=self.password)
        client.get("shop/session")
        # A read of the feed needs a reading of at most this age.
        time.sleep(5.1)
        self.assertRaises(ServerError, client.read_changes, "shop/")
        written = client.put("shop/session", "v", ttl=7200, max_retries=0)
        expires_at = client.get("shop/session").siblings[0].expires_at or 0
        self.assertEqual(round((expires_at - (written.hlc >> 12) / 1e6) / 3600), 2)

    def test_missing_or_wrong_login_is_refused(self) -> None:
        self.assertRaises(AccessError, self.connect, tls=self.tls)
        self.assertRaises(AccessError, self.connect, tls=self.tls, user="shop", password="wrong")
        self.assertRaisesRegex(AccessError, "requires TLS", self.connect)

    def test_node_of_an_unknown_authority_is_refused(self) -> None:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.assertRaisesRegex(ConnectError, "certificate", self.connect, tls=tls)


class ClusterTest(IsolatedAsyncioTestCase):
    def setUp(self) -> None:
        directory = Path(self.enterContext(TemporaryDirectory()))
        peers = ",".join(offset_port(address, 1) for address in CLUSTER_ADDRESSES)
        self.nodes = [
            self.enterContext(run_node(directory, address, cores=1, cluster_initial_nodes=peers))
            for address in CLUSTER_ADDRESSES
        ]

    async def asyncSetUp(self) -> None:
        asyncio.get_running_loop().set_debug(False)
        for address in CLUSTER_ADDRESSES:
            async with AsyncClient(address, **(LONG_TIMEOUTS | {"pinned": True})) as client:
                for _ in poll_for("the nodes connect"):
                    with suppress(CoronetError):
                        await client.get("ready", r="all", quorum_mode="strict", timeout=5)
                        break

    async def test_writes_in_flight_are_applied_once_when_the_seed_is_killed(self) -> None:
        client = await self.enterAsyncContext(AsyncClient(CLUSTER_ADDRESSES[0], **LONG_TIMEOUTS))
        keys = [b"%d" % number for number in range(60)]
        for _ in poll_for("each node coordinates some keys"):
            reads = await asyncio.gather(*(client.get(key, max_retries=1000) for key in keys))
            if len({read.info.node for read in reads}) == len(self.nodes):
                break
        writes = [
            asyncio.create_task(client.put(key, key, context=read.context, max_retries=1000))
            for key, read in zip(keys, reads, strict=True)
        ]
        await asyncio.wait(writes, return_when=asyncio.FIRST_COMPLETED)
        self.nodes[0].kill()
        for key, write in zip(keys, writes, strict=True):
            try:
                await write
            except ServerError as error:
                # On a stalled machine a repetition may come too late.
                self.assertIn(error.code, (ErrorCode.TOO_OLD, ErrorCode.IN_DOUBT))
                continue
            response = await client.get(key, max_retries=1000)
            self.assertEqual([sibling.value for sibling in response.siblings], [key])
        page = await client.list_page(page_size=1, max_retries=1000)
        self.assertIsNotNone(page.next_position)
