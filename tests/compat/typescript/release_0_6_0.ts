// An application written for release 0.6.0. Never edit it: if it fails, fix the client.

import assert from "node:assert/strict";

import { aggregate, Client, keyHistory, time } from "@kvstore/client";

const kv = new Client({ timeoutMs: 60_000 });
const past = keyHistory(kv);
await past.enableHistory("config/", { versions: 5 });
const good = await kv.put("config/pool", 10);
const bad = await kv.put("config/pool", 0, { comment: "shrink" });
await past.rollback("config/pool", good, { ifUnchanged: await kv.get("config/pool") });

const operations: string[] = [];
for await (const change of past.history("config/pool")) operations.push(change.operation);
assert.equal(operations.join(), "rollback,put,put");
assert.equal((await past.getVersion("config/pool", bad))?.comment, "shrink");

await kv.batchPut({
  "tenants/a/orders/1": { placed: "2026-01-01T13:00:00+02:00", total: 5 },
  "tenants/a/orders/2": { placed: "2026-01-01T11:00:00-02:00", total: 8 },
});
await kv.createIndex("orders", { pattern: "tenants/*/orders/", fields: [time("/placed")] });

const groups = await aggregate(kv, {
  prefix: "tenants/a/orders/",
  filter: [{ pointer: "/placed", op: "<", value: new Date("2026-01-01T12:00:00Z") }],
  asTime: ["/placed"],
  fields: ["/total"],
});
assert.equal(String(groups[0]?.fields["/total"].sum), "5");
kv.close();
