// The cluster client of ioredis with default settings, for failover.py.

const { createInterface } = require("node:readline");

const { Cluster } = require("ioredis");

const [prefix, ...addresses] = process.argv.slice(2);
const client = new Cluster(addresses);
const lua = "return redis.call('INCR', KEYS[1])";
client.defineCommand("incrBySha", { numberOfKeys: 1, lua });
const increments = [(key) => client.incr(key), (key) => client.eval(lua, 1, key), (key) => client.incrBySha(key)];

async function useKey(number, value) {
  const key = prefix + number;
  await client.set(key, value);
  if ((await client.get(key)) !== value) throw new Error("wrong value");
  await increments[number % increments.length](`${key}:count`);
}

createInterface(process.stdin)
  .on("line", async (line) => {
    const uses = await Promise.allSettled(Array.from({ length: 12 }, (_, number) => useKey(number, line)));
    console.log(uses.find((use) => use.reason)?.reason.message ?? "ok");
  })
  .on("close", () => client.disconnect());
