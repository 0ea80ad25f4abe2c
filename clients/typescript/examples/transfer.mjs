// An atomic transfer of money between two accounts: KVSTORE_ENDPOINTS=http://127.0.0.1:9090 node examples/transfer.mjs
import { Client } from "@kvstore/client";

const kv = new Client({ timeoutMs: 30_000 });
const [ada, bob] = ["example/account/ada", "example/account/bob"];

async function transfer(source, target, amount) {
  // The function is retried if an account that it read has changed, so it must only read and write keys.
  await kv.transact(async (t) => {
    const [from, to] = await Promise.all([t.get(source), t.get(target)]);
    if (from.json() < amount) throw new RangeError(`${source} has less than ${amount}`);
    t.put(source, from.json() - amount);
    t.put(target, to.json() + amount);
  });
}

await kv.batchPut({ [ada]: 100, [bob]: 0 });
await Promise.all(Array.from({ length: 10 }, () => transfer(ada, bob, 6)));
await transfer(ada, bob, 50).catch((error) => console.log("refused:", error.message));
for (const { key, text } of await kv.batchGet([ada, bob])) {
  console.log(key, text);
  await kv.delete(key);
}
kv.close();
