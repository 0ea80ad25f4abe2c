// Tests that a scan reads one state of a real node.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Client } from "../src/node.js";
import { testServer } from "./server.js";

for (const [method, expected] of [
  ["scan", 0],
  ["range", 500],
] as const) {
  test(`a ${method} of two pages ${expected === 0 ? "hides" : "sees"} writes made after its first entry`, async () => {
    using kv = new Client({ endpoints: testServer.grpc, timeoutMs: 30_000 });
    const keys = Array.from({ length: 1_500 }, (_, n) => `${method}/${String(n).padStart(4, "0")}`);
    const putAll = (value: number) => kv.batchPut(new Map(keys.map((key) => [key, value])));
    await putAll(1);

    const seen: string[] = [];
    let changed = 0;
    for await (const { key, text } of kv[method]({ prefix: `${method}/` })) {
      changed += text === "1" ? 0 : 1;
      if (seen.push(key) === 1) {
        await putAll(2);
      }
    }
    assert.equal(changed, expected);
    assert.deepEqual(seen, keys);
  });
}
