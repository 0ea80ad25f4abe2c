// The quota error, aggregates, times and key patterns against a scripted server.

import assert from "node:assert/strict";
import { test } from "node:test";

import { Code, ConnectError } from "@connectrpc/connect";

import { ErrorInfoSchema } from "../gen/google/rpc/error_details_pb.js";
import type { QueryRequest } from "../gen/kvstore/v1/kv_pb.js";
import { aggregate, descending, time } from "../src/node.js";
import { fake, refusal, TestClient, TestClock } from "./fake.js";

const connect = (...endpoints: string[]): TestClient => new TestClient({ endpoints, timeoutMs: 30_000 }, new TestClock());

function overQuota(tenant: string, code: Code = Code.ResourceExhausted, reason = "QUOTA"): ConnectError {
  const value = { reason, domain: "kvstore", metadata: { tenant } };
  return new ConnectError("full", code, {}, [{ desc: ErrorInfoSchema, value }]);
}

test("a quota error is final and keeps the endpoint", async () => {
  const errors = [overQuota("t/a/"), overQuota(""), refusal(Code.ResourceExhausted, "QUOTA")];
  await using server = await fake({ put: () => Promise.reject(errors.shift()) });
  await using spare = await fake({ put: () => ({ version: 7n }) });
  using kv = connect(server.url, spare.url);

  for (const tenant of ["t/a/", ""]) {
    await assert.rejects(kv.put("a", 1), { kind: "quota-exceeded", reason: "QUOTA", tenant });
  }

  assert.equal(await kv.put("a", 1), 7n, "a limit without a tenant is retried");
});

test("a partial write over a quota is final", async () => {
  await using server = await fake({ put: () => Promise.reject(overQuota("", Code.DeadlineExceeded, "OUTCOME_UNKNOWN")) });
  await using spare = await fake({ put: () => ({ version: 7n }) });
  using kv = connect(server.url, spare.url);

  await assert.rejects(kv.put("a", 1), { kind: "outcome-unknown" });
});

test("a time query encodes a Date", async () => {
  const sent: QueryRequest[] = [];
  const query = (request: QueryRequest) => (sent.push(request) === 1 ? { nextPageToken: "more" } : {});
  await using server = await fake({ query });
  using kv = connect(server.url);

  await kv.queryCount({ filter: [{ pointer: "/a", op: "<", value: new Date(0) }], asTime: ["/a"] });
  assert.equal(sent[1]?.filter[0]?.test.value, '"1970-01-01T00:00:00.000Z"');
});

test("aggregate follows tokens, keeps every digit and rejects a limit", async () => {
  const sum = "9007199254740993.01";
  const last = { groups: [{ fields: [{ pointer: "/a", sum }] }] };
  await using server = await fake({ aggregate: ({ pageToken }) => (pageToken === "" ? { nextPageToken: "more" } : last) });
  using kv = connect(server.url);

  const [group] = await aggregate(kv, { fields: ["/a"] });
  assert.equal(group?.fields["/a"].sum, sum);

  // @ts-expect-error: totals cover the whole range
  await assert.rejects(aggregate(kv, { limit: 1 }), { reason: "INVALID_OPTION" });
});

test("createIndex reports mistakes", async (t) => {
  const warn = t.mock.method(console, "warn", () => undefined);
  await using server = await fake({ createIndex: ({ fields }) => ({ index: { fields, ready: true }, warning: "use a pattern" }) });
  using kv = connect(server.url);
  const fields = [descending(time("/a"))];

  await assert.rejects(kv.createIndex("i", { pattern: "", fields }), /a prefix or a pattern/);

  assert.deepEqual((await kv.createIndex("i", { prefix: "*/", fields })).fields, ["-time(/a)"]);
  assert.match(String(warn.mock.calls[0]?.arguments[0]), /use a pattern/);
});
