// The cluster client of node-redis with default settings, for failover.py and fleet.py.

const { createInterface } = require("node:readline");

const { createCluster } = require("redis");

const [prefix, ...addresses] = process.argv.slice(2);
const client = createCluster({ rootNodes: addresses.map((address) => ({ url: `redis://${address}` })) });
// Without a listener, a lost connection ends the process.
const connected = client.on("error", () => {}).connect();

async function useKey(number, value) {
  const key = prefix + number;
  await client.set(key, value);
  if ((await client.get(key)) !== value) throw new Error("wrong value");
  await client.incr(`${key}:count`);
}

createInterface(process.stdin)
  .on("line", async (line) => {
    await connected;
    const uses = await Promise.allSettled(Array.from({ length: 12 }, (_, number) => useKey(number, line)));
    console.log(uses.find((use) => use.reason)?.reason.toString() ?? "ok");
  })
  .on("close", () => client.destroy());
