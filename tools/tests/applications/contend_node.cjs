// rate-limiter-flexible or Redlock on ioredis with default settings, for contend.py.

const { connect } = require("node:net");
const { createInterface } = require("node:readline");

const Redis = require("ioredis");

const [library, redisPort, controlPort, clients] = process.argv.slice(2);
const LIFETIME_SECONDS = 3600;

function openLimiter(storeClient) {
  const { RateLimiterRedis } = require("rate-limiter-flexible");
  const limiter = new RateLimiterRedis({ storeClient, points: 5, duration: LIFETIME_SECONDS });
  const onRejection = (reason) => (reason instanceof Error ? Promise.reject(reason) : 0);
  return {
    count: async (key) => (await limiter.penalty(key)).consumedPoints,
    limit: (key) => limiter.consume(key).then(() => 1, onRejection),
  };
}

function openRedlock(client) {
  const { default: Redlock, ExecutionError } = require("redlock");
  const redlock = new Redlock([client]);
  let held;
  return {
    async lock(key) {
      try {
        held = await redlock.acquire([key], 1000 * LIFETIME_SECONDS, { retryCount: 0 });
      } catch (error) {
        if (error instanceof ExecutionError) return 0;
        throw error;
      }
      held = await held.extend(2000 * LIFETIME_SECONDS);
      return 1;
    },
    unlock: () => held.release().then(() => 1),
  };
}

const openLibrary = { "rate-limiter-flexible": openLimiter, redlock: openRedlock }[library];
for (let count = 0; count < Number(clients); count++) {
  const verbs = openLibrary(new Redis(Number(redisPort), "127.0.0.1"));
  const control = connect(Number(controlPort), "127.0.0.1");
  control.write(`${Object.keys(verbs).filter((verb) => verb !== "unlock").join(" ")}\n`);
  createInterface(control).on("line", async (line) => {
    const [verb, key] = line.split(" ");
    control.write(`${await verbs[verb](key).catch(String)}\n`);
  });
}
