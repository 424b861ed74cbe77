"""Django, django-redis, Flask-Session, limits and redis-py with default settings. REDIS_URLS names one URL per node."""

import os
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import django
import flask
import flask_session
import limits
import redis
from django.conf import settings
from django.contrib.sessions.backends.base import CreateError
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache, caches

URLS = os.environ["REDIS_URLS"].split()
CLIENTS = 16

# Django writes to the first location and reads from the others.
LOCATIONS = [f"{url}/1" for url in URLS]
settings.configure(
    SECRET_KEY="test",
    CACHES={
        "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": LOCATIONS},
        "django-redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URLS},
    },
)
django.setup()


def connect(node: int = 0, database: int = 0) -> redis.Redis:
    return redis.Redis.from_url(f"{URLS[node % len(URLS)]}/{database}", decode_responses=True)


def race(action: Callable[[redis.Redis], Any], times: int = 1, database: int = 0) -> list[Any]:
    """Runs the action in clients of all nodes at once."""

    def repeat(node: int) -> list[Any]:
        with connect(node, database) as client:
            return [action(client) for _ in range(times)]

    with ThreadPoolExecutor(CLIENTS) as pool:
        return [result for results in pool.map(repeat, range(CLIENTS)) for result in results]


class Django(unittest.TestCase):
    def test_session_is_created_once_renewed_and_flushed(self) -> None:
        session = SessionStore()
        session["user"] = "zoë"
        session.create()
        first = session.session_key
        self.assertRaises(CreateError, SessionStore(first).save, must_create=True)
        session.cycle_key()
        second = session.session_key
        self.assertEqual([SessionStore(key).get("user") for key in (first, second)], [None, "zoë"])
        session.flush()
        self.assertFalse(session.exists(second))

    def test_cache_adds_counts_and_clears(self) -> None:
        self.assertEqual([cache.add("n", 1), cache.add("n", 5)], [True, False])
        self.assertEqual([cache.incr("n", 10), cache.decr("n"), cache.get("n")], [11, 10, 10])
        cache.set_many({"a": [1], "b": None})
        cache.set_many({"c": "one key"})
        self.assertEqual(cache.get_many("abcd"), {"a": [1], "b": None, "c": "one key"})
        self.assertEqual([cache.touch("a", None), cache.touch("d")], [True, False])
        cache.delete_many("ab")
        self.assertEqual(cache.get_or_set("a", 2), 2)
        cache.clear()
        self.assertEqual(cache.get_many("abcn"), {})

    def test_django_redis_counts_existing_keys_and_locks(self) -> None:
        store = caches["django-redis"]
        self.assertRaises(ValueError, store.incr, "visits")
        store.set("visits", 0, 9000)
        self.assertEqual(sorted(race(lambda _: store.incr("visits"))), list(range(1, CLIENTS + 1)))
        self.assertGreater(store.ttl("visits"), 0)
        with store.lock("job"):
            self.assertFalse(store.lock("job").acquire(blocking=False))
        self.assertEqual([store.has_key("job"), store.delete_pattern("visit*")], [False, 1])


class Limits(unittest.TestCase):
    def test_fixed_window_fills_and_is_cleared(self) -> None:
        limiter = limits.strategies.FixedWindowRateLimiter(limits.storage.storage_from_string(URLS[-1]))
        limit = limits.parse("5/hour")
        self.assertEqual([limiter.hit(limit, cost=2) for _ in range(3)], [True, True, False])
        self.assertEqual(limiter.get_window_stats(limit).remaining, 0)
        limiter.clear(limit)
        self.assertTrue(limiter.test(limit, cost=5))


class Flask(unittest.TestCase):
    def test_session_lasts_until_the_logout(self) -> None:
        app = flask.Flask(__name__)
        app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis.from_url(URLS[-1]))
        flask_session.Session(app)

        @app.get("/")
        def visit() -> str:
            flask.session["visits"] = flask.session.get("visits", 0) + 1
            return str(flask.session["visits"])

        @app.get("/logout")
        def log_out() -> str:
            flask.session.clear()
            return "bye"

        browser = app.test_client()
        self.assertEqual([browser.get(path).text for path in ("/", "/", "/logout", "/")], ["1", "2", "bye", "1"])


class RedisPy(unittest.TestCase):
    def setUp(self) -> None:
        self.client = connect()
        self.addCleanup(self.client.close)

    def test_pipelines_write_and_read_hashes(self) -> None:
        for transaction in (True, False):
            pipeline = self.client.pipeline(transaction).hset("h", mapping={"a": 1, "b": "x"}).hincrby("h", "a")
            pipeline.hmget("h", "a", "c").hkeys("h").hvals("h")
            self.assertEqual(pipeline.execute(), [2, 2, ["2", None], ["a", "b"], ["2", "x"]])
            self.assertEqual(dict(self.client.hscan_iter("h")), {"a": "2", "b": "x"})
            self.assertEqual(self.client.pipeline().hgetall("h").delete("h").execute(), [{"a": "2", "b": "x"}, 1])

    def test_transaction_on_several_keys_must_be_repeatable(self) -> None:
        writes = self.client.pipeline().mset({"ann": 5, "bob": 5}).expire("ann", 9000).get("bob")
        self.assertEqual(writes.execute(), [True, True, "5"])
        with self.assertRaisesRegex(redis.ResponseError, "without MULTI"):
            self.client.pipeline().decr("ann").incr("bob").execute()
        self.assertEqual(self.client.pipeline(transaction=False).decr("ann").incr("bob").execute(), [4, 6])

    def test_one_client_creates_a_key_and_one_takes_it(self) -> None:
        self.assertEqual(race(lambda it: it.set("once", "v", nx=True), database=2).count(True), 1)
        taken = race(lambda it: it.pipeline().get("once").delete("once").execute(), database=2)
        self.assertEqual([result for result in taken if result != [None, 0]], [["v", 1]])

    def test_all_increments_of_written_numbers_count(self) -> None:
        self.client.set("count", 100, ex=9000)
        self.client.hset("counts", "n", 100)
        race(lambda it: (it.incr("count"), it.hincrby("counts", "n"), it.pipeline().incr("count").execute()), 3)
        self.assertEqual(int(self.client.get("count")), 100 + 6 * CLIENTS)
        self.assertEqual(int(self.client.hget("counts", "n")), 100 + 3 * CLIENTS)
        self.assertGreater(self.client.ttl("count"), 0)

    def test_only_the_holder_extends_and_releases_a_lock(self) -> None:
        lock, rival = self.client.lock("lock", 9000), self.enterContext(connect(-1)).lock("lock", 9000)
        with lock:
            self.assertFalse(rival.acquire(blocking=False))
            self.assertRaises(redis.exceptions.LockNotOwnedError, rival.do_release, "another token")
            lock.extend(9000)
            self.assertGreater(self.client.ttl("lock"), 9000)
            lock.reacquire()
            self.assertIn(self.client.ttl("lock"), range(1, 9001))
        self.assertTrue(rival.acquire(blocking=False))

    def test_refused_script_raises_and_changes_nothing(self) -> None:
        endings = ["redis.call('get', 'other')", "redis.pcall('lpush', KEYS[1], 1)", "cjson.encode(1)"]
        for ending in [*endings, "redis.setresp(3)", "while true do end"]:
            with self.subTest(ending), self.assertRaisesRegex(redis.ResponseError, "^UNSUPPORTED"):
                self.client.eval(f"redis.call('set', KEYS[1], 1) {ending}", 1, "refused")
        self.assertIsNone(self.client.get("refused"))

    def test_watched_key_loses_no_update(self) -> None:
        def append(pipeline: redis.client.Pipeline) -> None:
            old = pipeline.get("watched") or ""
            pipeline.multi()
            pipeline.set("watched", old + "x")

        race(lambda it: it.transaction(append, "watched"))
        self.assertEqual(self.client.get("watched"), "x" * CLIENTS)

    def test_increments_in_transactions_are_unique(self) -> None:
        results = race(lambda it: it.pipeline().incr("rate").expire("rate", 9000, nx=True).execute(), 3)
        self.assertEqual(sorted(results), [[n, n == 1] for n in range(1, 3 * CLIENTS + 1)])


if __name__ == "__main__":
    unittest.main()
