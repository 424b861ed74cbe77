// The cluster client of ioredis with default settings, for failover.py.

const { createInterface } = require("node:readline");

const { Cluster } = require("ioredis");

const [prefix, ...ports] = process.argv.slice(2);
const client = new Cluster(ports.map((port) => ({ host: "127.0.0.1", port: Number(port) })));

async function useKey(key, value) {
  await client.set(key, value);
  if ((await client.get(key)) !== value) throw new Error("wrong value");
  await client.incr(`${key}:count`);
}

createInterface(process.stdin)
  .on("line", async (line) => {
    const uses = await Promise.allSettled(Array.from({ length: 12 }, (_, key) => useKey(prefix + key, line)));
    console.log(uses.find((use) => use.reason)?.reason.message ?? "ok");
  })
  .on("close", () => client.disconnect());
