// Reads settings from a prefix cache, without network calls: KVSTORE_ENDPOINTS=http://127.0.0.1:9090 node examples/cache.mjs
import { setTimeout } from "node:timers/promises";

import { Client } from "@kvstore/client";

const kv = new Client();
await kv.put("example/settings/color", "red");

const settings = await kv.cache("example/settings/", {
  onChange: (key, previous, current) => console.log(`${key}: ${previous?.json()} -> ${current?.json()}`),
});
console.log("at first:", settings.get("example/settings/color")?.json());

// The cache is eventually consistent, even for this client's own writes.
await kv.delete("example/settings/color");
while (settings.get("example/settings/color") !== undefined) {
  await setTimeout(10);
}
console.log("keys after the delete:", settings.size);
settings.close();
kv.close();
