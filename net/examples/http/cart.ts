// Fills a cart through a client that `openapi-generator-cli generate -g typescript-fetch -o coronet` has made.
// The arguments are the URLs of nodes.

import { Configuration, DefaultApi, FetchError, ResponseError } from "./coronet";
import type { Mutation, Value } from "./coronet";

const nodes = process.argv.slice(2).map((basePath) => new DefaultApi(new Configuration({ basePath })));
let current = 0;

/** Turns to the next node until one answers. All attempts have one token, so a write is applied once. */
async function retry<T>(send: (node: DefaultApi, idempotencyKey: string, init: RequestInit) => Promise<T>): Promise<T> {
  const token = crypto.randomUUID();
  const deadline = Date.now() + 45_000;
  for (;;) {
    try {
      return await send(nodes[current], token, { signal: AbortSignal.timeout(5_000) });
    } catch (error) {
      if (Date.now() > deadline || !(await canRetry(error))) throw error;
      current = (current + 1) % nodes.length;
      await new Promise((resume) => setTimeout(resume, 100));
    }
  }
}

async function canRetry(error: unknown): Promise<boolean> {
  if (!(error instanceof ResponseError)) return error instanceof FetchError;
  const { code } = (await error.response.json()) as { code: string };
  return [429, 500, 503, 504].includes(error.response.status) && code !== "too_old";
}

const mutate = (key: string, mutation: Mutation) =>
  retry((node, idempotencyKey, init) => node.mutate({ key, mutation, idempotencyKey }, init));
const put = (key: string, value: string, context?: string) =>
  retry((node, idempotencyKey, init) => node.put({ key, put: { value, context }, idempotencyKey }, init));
const get = async (key: string) => (await retry((node, _, init) => node.getMany({ key: [key] }, init))).results[0];

async function main(): Promise<void> {
  for (let round = 1; round <= 100; round++) {
    await mutate("cart", { path: ["eggs"], increment: 2 });
    await mutate("coupons", { add: [`c${round}`] });
    await mutate("visits", { increment: 1 });
    console.log(`round ${round}`);
  }

  // Two devices write a note without seeing each other. A read has both, and a write merges them.
  const empty = await get("note");
  await put("note", "ring", empty.context);
  await put("note", "knock", empty.context);
  const note = await get("note");
  await put("note", note.versions!.map((version) => version.value).sort().join("+"), note.context);

  for (const key of ["cart", "coupons", "visits", "note"]) {
    console.log(key, describe((await get(key)).versions![0]));
  }
}

function describe(found: Value): string {
  if (!("type" in found)) return found.value;
  return String(found.type === "map" ? found.value.eggs : found.type === "set" ? found.value.length : found.value);
}

void main();
