// Partial updates and queries on JSON documents: KVSTORE_ENDPOINTS=http://127.0.0.1:9090 node examples/documents.mjs
import { Client } from "@kvstore/client";

const kv = new Client();
const prefix = "example/people/";
await kv.put(`${prefix}ada`, { name: "Ada", age: 35, tags: [] }, { ttl: 60 });
await kv.put(`${prefix}guests/bob`, { name: "Bob", age: 17 }, { ttl: 60 });

await kv.mergePatch(`${prefix}ada`, { age: 36 });
await kv.jsonPatch(`${prefix}ada`, [{ op: "add", path: "/tags/-", value: "admin" }]);
console.log("tags:", (await kv.get(`${prefix}ada`, { pointer: "/tags" })).text);

const filter = [{ pointer: "/age", op: ">=", value: 18 }];
for await (const entry of kv.range({ prefix, filter, fields: ["/name", "/age"] })) {
  console.log("adult:", entry.text);
}
console.log("people:", await kv.count({ prefix }));
for await (const item of kv.listFolder({ prefix })) {
  if (typeof item === "string") console.log("folder:", item);
}
kv.close();
