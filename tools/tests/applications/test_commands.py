"""Discovery, INFO, and the commands whose results depend on other clients."""

import signal
import unittest
from concurrent.futures import ThreadPoolExecutor
from itertools import pairwise

import redis
from django.conf import settings
from django_redis.cache import RedisCache
from nodes import Connection, Nodes, ask, wait_until

settings.configure()


class Discovery(unittest.TestCase):
    def test_shares_follow_addresses_drains_and_failures(self) -> None:
        with Nodes(3, shutdown_delay="10m") as nodes:
            first, second, third = nodes.ports
            slots = ask(first, "CLUSTER SLOTS")
            self.assertEqual([it[:2] for it in slots], [[a, b - 1] for a, b in pairwise([0, 5461, 10922, 16384])])
            self.assertEqual(ask(third, "CLUSTER SLOTS"), slots)
            shards = ask(second, "HELLO 3; CLUSTER SHARDS")
            described = [[*it[b"slots"], [it[b"nodes"][0][name] for name in (b"ip", b"port", b"id")]] for it in shards]
            self.assertEqual(described, [[start, end, node[:3]] for start, end, node in slots])
            for key in ("123456789", "a{tag}b}", "{}{tag}", "{open"):
                self.assertEqual(ask(first, f"CLUSTER KEYSLOT {key}"), redis.crc.key_slot(key.encode()))

            nodes.processes[third].terminate()
            nodes.wait_for_shares([first - 5, second - 5])
            self.assertIn(f":{third - 5}@0 myself,master - 0 0 0 connected\n".encode(), ask(third, "CLUSTER NODES"))
            self.assertEqual(ask(third, "SET served 1"), "+OK")

            nodes.stop(third, signal.SIGKILL)
            nodes.start(third, resp_advertise_address=f"localhost:{third + 1}")
            nodes.wait_for_shares([first - 5, second - 5, third + 1])
            self.assertIn(b" localhost:", ask(first, "CLUSTER NODES"))

            nodes.stop(third, signal.SIGKILL)
            nodes.start(third, resp_discovery="none")
            wait_until("the node serves", lambda: ask(third, "GET served") == b"1")
            self.assertIn("-ERR unknown command", ask(third, "CLUSTER SLOTS"))
            self.assertIn(b"cluster_size:2", ask(first, "CLUSTER INFO"))

            for port in (second, third):
                nodes.stop(port, signal.SIGKILL)
            wait_until("the last node gives up", lambda: "-CLUSTERDOWN" in ask(first, "CLUSTER SLOTS"))


class Commands(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.ports = cls.enterClassContext(Nodes(3)).ports

    def setUp(self) -> None:
        self.clients = [self.enterContext(Connection(port)) for port in self.ports]
        self.pool = self.enterContext(ThreadPoolExecutor(3))

    def race(self, *lines: str) -> list[object]:
        return list(self.pool.map(Connection.run, self.clients, lines))

    def test_info_counts_keys_and_lookups(self) -> None:
        monitor = self.enterContext(redis.Redis("127.0.0.1", self.ports[0]))
        self.clients[0].run("SELECT 3; MSET a 1 b 2 c 3; DEL c; SADD s x; EXPIRE s 9000; MGET a b c; SCARD s")

        def read_figures() -> list[int]:
            info = monitor.info()
            return [*map(info.get("db3", {}).get, ["keys", "expires"]), info["keyspace_hits"], info["keyspace_misses"]]

        # No other test reads through the first node.
        wait_until("INFO has the figures", lambda: read_figures() == [3, 1, 3, 1])
        for name in ("used_memory", "connected_clients", "total_commands_processed", "total_connections_received"):
            self.assertGreater(monitor.info()[name], 0)
        self.assertEqual(list(monitor.info("REPLICATION", "persistence")), ["loading", "role", "connected_slaves"])
        self.clients[0].run("FLUSHDB")
        wait_until("INFO has no keys", lambda: "db3" not in monitor.info("keyspace"))

    def test_opposite_renames_leave_the_value(self) -> None:
        for _ in range(10):
            self.clients[1].run("MSET a v b v")
            self.race("RENAME a b", "RENAME b a")
            self.assertIn(b"v", self.clients[2].run("MGET a b"))

    def test_rename_loses_no_simultaneous_addition(self) -> None:
        for _ in range(10):
            self.clients[1].run("DEL old new; SADD old 0")
            replies = self.race("RENAME old new", "SADD old 1; SADD old 2; SADD old 3", "SADD old 4; SADD old 5")
            self.assertEqual(replies[0], "+OK")
            self.assertEqual(len(self.clients[2].run("SUNION old new")), 6)

    def test_rename_refuses_concurrent_values(self) -> None:
        client = self.clients[1]
        context = client.run("CORONET.GET cart")[0].decode()
        client.run(f"CORONET.PUT cart tea CONTEXT {context}; CORONET.PUT cart jam CONTEXT {context}")
        self.assertIn("2 concurrent values", client.run("RENAME cart moved"))
        self.assertEqual([len(client.run(f"CORONET.GET {key}")) for key in ("cart", "moved")], [3, 1])

    def test_watch_notices_a_change_that_was_undone(self) -> None:
        self.clients[1].run("SADD watched a; WATCH watched; SADD watched a")
        self.clients[2].run("SADD watched b; SREM watched b")
        self.assertEqual(self.clients[1].run("MULTI; SCARD watched; EXEC"), "*-1")

    def test_memory_usage_counts_key_and_content(self) -> None:
        self.assertEqual(self.clients[1].run("HSET hash field value; HINCRBY hash n 10; MEMORY USAGE hash"), 17)


class DjangoRedis(unittest.TestCase):
    def test_increments_raise_without_a_majority_or_scripts(self) -> None:
        with Nodes(3) as nodes, ThreadPoolExecutor(12) as pool:
            stores = [RedisCache(f"redis://127.0.0.1:{port}", {}) for port in nodes.ports]
            self.assertRaises(ValueError, stores[0].incr, "visits")
            stores[0].set("visits", 0, 9000)
            sums = pool.map(lambda turn: stores[turn % 3].incr("visits"), range(60))
            self.assertEqual(sorted(sums), list(range(1, 61)))
            self.assertEqual([stores[1].decr("visits", 60), stores[1].incr("new", 7, ignore_key_check=True)], [0, 7])
            self.assertGreater(stores[2].ttl("visits"), 0)
            # The library adds what is no integer by itself.
            self.assertEqual([stores[1].incr("new", 0.5), stores[1].incr("new")], [7.5, 8.5])
            for port in nodes.ports[1:]:
                nodes.stop(port, signal.SIGKILL)
            self.assertRaisesRegex(redis.BusyLoadingError, "NOREPLICAS|INDOUBT", stores[0].incr, "visits")
        with Nodes(1, resp_scripts="off") as nodes:
            store = RedisCache(f"redis://127.0.0.1:{nodes.ports[0]}", {})
            store.set("visits", 0)
            self.assertRaisesRegex(redis.BusyLoadingError, "resp.scripts", store.incr, "visits")


if __name__ == "__main__":
    unittest.main()
