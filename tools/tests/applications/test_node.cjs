// connect-redis, rate-limiter-flexible, ioredis and node-redis with default settings. REDIS_URLS names one URL per node.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { test } = require("node:test");

const express = require("express");
const session = require("express-session");
const Redis = require("ioredis");
const { RateLimiterRedis } = require("rate-limiter-flexible");
const { createClient } = require("redis");

const urls = process.env.REDIS_URLS.split(" ");

async function connect(t, url) {
  const client = await createClient({ url }).connect();
  t.after(() => client.destroy());
  return client;
}

async function startServer(t, url) {
  const { RedisStore } = await import("connect-redis");
  const store = new RedisStore({ client: await connect(t, url) });
  const app = express().use(session({ store, secret: "test", resave: false, saveUninitialized: false }));
  app.get("/login", (request, response) => response.send((request.session.user = "zoë")));
  app.get("/user", (request, response) => response.send(request.session.user ?? "nobody"));
  app.get("/logout", (request, response) => request.session.destroy((error) => response.send(error ?? "bye")));
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  return { store, origin: `http://127.0.0.1:${server.address().port}` };
}

test("connect-redis shares a session between servers until the logout", async (t) => {
  const first = await startServer(t, urls[0]);
  const last = await startServer(t, urls.at(-1));
  const login = await fetch(`${first.origin}/login`);
  await login.text();
  const headers = { cookie: login.headers.get("set-cookie").split(";")[0] };
  const get = async (server, path) => (await fetch(server.origin + path, { headers })).text();
  assert.equal(await get(last, "/user"), "zoë");
  assert.equal(await last.store.length(), 1);
  const [farewell] = await Promise.all([get(first, "/logout"), get(last, "/user")]);
  assert.equal(farewell, "bye");
  assert.equal(await get(last, "/user"), "nobody");
});

test("ioredis writes and reads hashes in pipelines and transactions", async (t) => {
  const client = new Redis(urls.at(-1));
  t.after(() => client.disconnect());
  for (const batch of [client.pipeline(), client.multi()]) {
    batch.hmset("io", { a: 1, b: "x" }).hincrby("io", "a", 2).hmget("io", "a", "c").hgetall("io").del("io");
    const expected = ["OK", 3, ["3", null], { a: "3", b: "x" }, 1];
    assert.deepEqual(await batch.exec(), expected.map((result) => [null, result]));
  }
});

test("node-redis writes and reads hashes in pipelines and transactions", async (t) => {
  const client = await connect(t, urls[0]);
  for (const execute of ["execAsPipeline", "exec"]) {
    const batch = client.multi().hSet("node", { a: 1, b: "x" }).hSet("node", "a", 3).hVals("node");
    assert.deepEqual(await batch.set("node2", "v")[execute](), [2, 0, ["3", "x"], "OK"]);
    assert.deepEqual({ ...(await client.hGetAll("node")) }, { a: "3", b: "x" });
    assert.equal(await client.del(["node", "node2"]), 2);
  }
});

test("rate-limiter-flexible consumes, rewards, blocks and deletes with either client", async (t) => {
  const ioredis = new Redis(urls.at(-1));
  t.after(() => ioredis.disconnect());
  for (const store of [{ storeClient: ioredis }, { storeClient: await connect(t, urls[0]), useRedisPackage: true }]) {
    const limiter = new RateLimiterRedis({ ...store, points: 5, duration: 9000 });
    assert.equal((await limiter.consume("ip", 4)).remainingPoints, 1);
    await assert.rejects(limiter.consume("ip", 2), { consumedPoints: 6 });
    assert.equal((await limiter.reward("ip", 3)).remainingPoints, 2);
    await limiter.block("ip", 90000);
    assert.ok((await limiter.get("ip")).msBeforeNext > 9000 * 1000);
    assert.equal(await limiter.delete("ip"), true);
  }
});
