"""Clients that send plain requests, conditional writes and Redis commands for the same keys."""

from coronet import AsyncClient
from redis_workload import RedisClient
from workload import ALL_REQUESTS, DELETED_KEYS, Operation, Request, Seen, Worker, decode_value, encode_value

REQUESTS: dict[Request, int] = ALL_REQUESTS | {"redis_get": 1, "redis_write": 1}


class MixedWorker(Worker):
    def __init__(self, number: int, client: AsyncClient, redis: RedisClient, shared: Seen, is_weak: bool) -> None:
        super().__init__(number, client, REQUESTS, shared, is_plain=False)
        self._redis = redis
        # Without a token a write is never repeated. A repetition may leave a sibling that outlasts later writes.
        self._write_options = {"w": "one" if is_weak else "quorum", "quorum_mode": "strict", "token": None}

    async def _send(self, op: Operation) -> None:
        if op.request == "redis_get":
            reply = await self._redis.send(["GET", op.key])
            op.found = "" if reply.found is None else decode_value(reply.found)
        elif op.request == "redis_write":
            op.value = self._choose_value(op.key in DELETED_KEYS)
            reply = await self._redis.send(["SET", op.key, encode_value(op.value)] if op.value else ["DEL", op.key])
        else:
            return await super()._send(op)
        op.outcome, op.error = reply.outcome, reply.error
