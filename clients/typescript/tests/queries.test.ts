// Queries and index management against a scripted server.

import assert from "node:assert/strict";
import { describe, test } from "node:test";

import { Code } from "@connectrpc/connect";

import type { QueryRequest } from "../gen/kvstore/v1/kv_pb.js";
import { Client } from "../src/node.js";
import { fake, refusal } from "./fake.js";

const DEFINITION = { prefix: "", fields: ["/a"] };

async function keys(entries: AsyncIterable<{ key: string } | string>): Promise<string[]> {
  const found = [];
  for await (const entry of entries) {
    found.push(typeof entry === "string" ? entry : entry.key);
  }
  return found;
}

for (const transport of ["grpc", "grpc-web"] as const) {
  describe(`queries over ${transport}`, () => {
    const connect = (url: string): Client => new Client({ endpoints: url, transport, routing: false, timeoutMs: 30_000 });

    test("a query retries and pages up to its limit", async () => {
      const pages = [
        { items: [{ key: "b" }, { key: "a" }], nextPageToken: "1" },
        undefined,
        { nextPageToken: "2" },
        { items: [{ key: "c" }], nextPageToken: "3" },
      ];
      const sent: QueryRequest[] = [];
      const query = (request: QueryRequest) => pages[sent.push(request) - 1] ?? Promise.reject(refusal(Code.Unavailable, "NO_QUORUM"));
      await using server = await fake({ query }, transport);
      using client = connect(server.url);
      const filter = [{ pointer: "/s", op: "oneOf", value: ["x", 1] }, { pointer: "/n", op: ">", value: 1 }] as const;

      assert.deepEqual(await keys(client.query({ filter, orderBy: "", limit: 3, pageSize: 2 })), ["b", "a", "c"]);

      assert.deepEqual(sent.map(({ pageToken, limit }) => `${pageToken}:${limit}`), [":2", "1:1", "1:1", "2:1"]);
      assert.equal(sent[3]?.orderBy, "");
      assert.deepEqual(sent[3].membership.map((each) => each.test), [{ case: "oneOf", value: '["x",1]' }]);
      assert.deepEqual(sent[3].filter.map((each) => each.test), [{ case: "greater", value: "1" }]);
    });

    test("queryPage and queryCount pass tokens", async () => {
      const query = ({ pageToken, countOnly }: QueryRequest) => ({ nextPageToken: pageToken === "" ? "1" : "", count: countOnly ? 2n : 0n });
      await using server = await fake({ query }, transport);
      using client = connect(server.url);

      assert.equal((await client.queryPage()).nextPageToken, "1");
      assert.equal((await client.queryPage({ pageToken: "1" })).nextPageToken, undefined);
      assert.equal(await client.queryCount(), 4);
    });

    test("an unimplemented method is unsupported", async () => {
      await using server = await fake({}, transport);
      using client = connect(server.url);

      for (const call of [
        () => keys(client.query()),
        () => client.queryPage(),
        () => client.queryCount(),
        () => client.explain(),
        () => client.createIndex("i", DEFINITION),
        () => client.listIndexes(),
        () => client.dropIndex("i"),
      ]) {
        await assert.rejects(call, { kind: "unsupported", code: "UNIMPLEMENTED" });
      }
    });

    test("statistics distinguish zero from unknown", async () => {
      const query = () => ({ plan: { entriesExamined: 2n, rowsSkipped: 3n } });
      await using server = await fake({ query, listIndexes: () => ({ indexes: [{ reads: 0n }] }) }, transport);
      using client = connect(server.url);

      const plan = await client.explain();
      assert.deepEqual([plan.entriesExamined, plan.rowsSkipped], [2, 3]);

      const [index] = await client.listIndexes();
      assert.deepEqual([index?.sizeBytes, index?.reads, index?.lastReadMs], [undefined, 0, undefined]);
    });

    test("createIndex waits until the index is ready, dropped or late", async () => {
      const building = [{ name: "h", ready: true }, { name: "i" }];
      const listings = [building, Code.DeadlineExceeded, [{ name: "i", ready: true }], []];
      const handlers = {
        createIndex: () => ({ index: { name: "i" }, created: true }),
        listIndexes: () => {
          const indexes = listings.shift() ?? building;
          return Array.isArray(indexes) ? { indexes } : Promise.reject(refusal(indexes, "DEADLINE_EXCEEDED"));
        },
      };
      await using server = await fake(handlers, transport);
      using client = connect(server.url);

      assert.equal((await client.createIndex("i", { ...DEFINITION, wait: false })).ready, false);
      const index = await client.createIndex("i", DEFINITION);
      assert.deepEqual([index.name, index.ready], ["i", true]);

      await assert.rejects(client.createIndex("i", DEFINITION), { code: "FAILED_PRECONDITION", metadata: { index: "i" } });
      await assert.rejects(client.createIndex("i", { ...DEFINITION, timeoutMs: 1_000 }), { kind: "deadline-exceeded", metadata: { index: "i" } });
    });
  });
}

test("calls that cannot carry membership tests or orderBy reject them", async () => {
  await using server = await fake({});
  using client = new Client({ endpoints: server.url });
  const field = { pointer: "/tags", op: "contains", value: "a" } as const;
  const filter = [field];

  for (const call of [
    // @ts-expect-error
    () => client.listFolder({ filter }).next(),
    // @ts-expect-error
    () => client.watch({ filter }).next(),
    // @ts-expect-error
    () => client.cache("p", { filter }),
    // @ts-expect-error
    () => client.txn({ when: [{ key: "k", field }] }),
  ]) {
    await assert.rejects(call, { kind: "invalid-argument", message: /only ranges, scans, counts and queries/ });
  }
  // @ts-expect-error
  await assert.rejects(keys(client.range({ orderBy: "/a" })), { reason: "INVALID_OPTION" });
  // @ts-expect-error
  await assert.rejects(client.count({ ignoreCase: ["/a"] }), { reason: "INVALID_OPTION" });
  // @ts-expect-error
  await assert.rejects(client.queryPage({ sort: "-/a" }), { message: /must be a list/ });
  // @ts-expect-error
  await assert.rejects(client.queryPage({ filter: [{ pointer: "/a", op: "oneOf", value: "ab" }] }), { message: /must be an array/ });
  assert.equal(server.connections(), 0);
});
