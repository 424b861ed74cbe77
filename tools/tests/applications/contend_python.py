"""The Lock of redis-py, django-redis, django-valkey or limits with default settings, for contend.py."""

import socket
import sys
import threading
from collections.abc import Callable
from functools import cache

import limits
import redis
import valkey
from django.conf import settings
from django.core.cache import caches

library, redis_port, control_port, clients = sys.argv[1:]
URL = f"redis://127.0.0.1:{redis_port}"
LIFETIME_SECONDS = 3600
Verbs = dict[str, Callable[[str], int]]

BACKEND = "django_valkey.cache.ValkeyCache" if library == "django-valkey" else "django_redis.cache.RedisCache"
settings.configure(CACHES={"default": {"BACKEND": BACKEND, "LOCATION": URL}})


def open_redis_py() -> Verbs:
    client = redis.Redis("127.0.0.1", int(redis_port))
    find_lock = cache(lambda key: client.lock(key, LIFETIME_SECONDS))

    def unlock(key: str) -> int:
        find_lock(key).release()
        return 1

    return {"lock": lambda key: find_lock(key).acquire(blocking=False), "unlock": unlock}


def open_django_cache() -> Verbs:
    return {"count": lambda key: caches["default"].incr(key, ignore_key_check=True)}


def open_limits() -> Verbs:
    storage = limits.storage.storage_from_string(URL)
    limiter = limits.strategies.FixedWindowRateLimiter(storage)
    return {
        "count": lambda key: storage.incr(key, LIFETIME_SECONDS),
        "limit": lambda key: limiter.hit(limits.parse("5/hour"), key),
    }


def serve(verbs: Verbs) -> None:
    control = socket.create_connection(("127.0.0.1", int(control_port))).makefile("rw")
    print(*(verb for verb in verbs if verb != "unlock"), file=control, flush=True)
    for verb, key in map(str.split, control):
        try:
            answer = str(int(verbs[verb](key)))
        except (redis.RedisError, valkey.ValkeyError) as error:
            answer = f"{type(error).__name__}: {error}"
        print(answer, file=control, flush=True)


open_library = {"redis-py": open_redis_py, "limits": open_limits}.get(library, open_django_cache)
for _ in range(int(clients)):
    threading.Thread(target=serve, args=[open_library()]).start()
