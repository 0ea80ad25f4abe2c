// Tests the parts of pipelining that are specific to this client. clients/pipelining tests the rules that all clients share.

import assert from "node:assert/strict";
import { mkdtempDisposableSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { fromBinary } from "@bufbuild/protobuf";
import type { Interceptor } from "@connectrpc/connect";
import { createGrpcTransport } from "@connectrpc/connect-node";

import { DeleteRequestSchema, PutRequestSchema } from "../gen/kvstore/v1/kv_pb.js";
import { Client } from "../src/node.js";
import { Router } from "../src/routing.js";
import { Slots } from "../src/sequences.js";
import { time } from "../src/time.js";
import { fake, freezeTimers, runProgram, type Handlers } from "./fake.js";
import { streamingNode } from "./streaming.js";

test("the first burst of a new client is one message, and a lone call uses the stream too", async (t) => {
  const node = await streamingNode(t);
  using kv = new Client({ endpoints: node.url, routing: false });
  freezeTimers(t); // A busy machine must not exceed the second that calls wait for the stream.
  await Promise.all(Array.from({ length: 100 }, () => kv.get("a")));
  assert.deepEqual(node.messages.map((calls) => calls.length), [100]);

  await Promise.all([kv.put("a", 1), kv.delete("a"), kv.touch("a", 1), kv.mergePatch("a", {})]);
  await kv.get("a");
  assert.deepEqual(node.messages.slice(1).map((calls) => calls.map(({ method }) => method)), [["Put", "Delete", "Touch", "Patch"], ["Get"]]);
});

test("an open stream does not keep the process running, but a call on it does", async (t) => {
  const node = await streamingNode(t);
  const program = `
    import { Client } from "@kvstore/client";
    const kv = new Client({ routing: false, timeoutMs: 60000 });
    await kv.put("a", 1);
    await kv.put("a", 2);
    console.log(process.getActiveResourcesInfo().filter((name) => /Timeout|TCP/.test(name)));
  `;
  assert.equal(await runProgram(program, node.url), "[]\n");
});

test("a new token opens a new stream", async (t) => {
  const node = await streamingNode(t);
  using directory = mkdtempDisposableSync(join(tmpdir(), "kvstore-"));
  writeFileSync(join(directory.path, "token"), "first");
  using kv = new Client({ endpoints: node.url, security: directory.path, routing: false });
  await kv.get("a");

  writeFileSync(join(directory.path, "token"), "second");
  const { now } = time;
  t.mock.method(time, "now", () => now() + 1_000);
  await kv.get("a");
  assert.deepEqual(node.streams.map(({ authorization }) => authorization), ["Bearer first", "Bearer second"]);
});

test("the epoch of a stream reaches the router with every later message", async (t) => {
  const node = await streamingNode(t);
  const heard = t.mock.method(Router.prototype, "heardEpoch");
  using kv = new Client({ endpoints: node.url });
  for (node.epoch of [7n, 0n, 8n]) {
    await kv.get("a");
  }
  assert.deepEqual(heard.mock.calls.map((call) => call.arguments[0]), ["7", "7", "8"]);
});

for (const kind of ["grpc-web", "connect"] as const) {
  test(`${kind}: concurrent calls share a Pipeline RPC, and a lone call is unary`, async () => {
    const seen: string[] = [];
    const handlers: Handlers = {
      put: (_request, { requestHeader }) => {
        seen.push(`unary ${requestHeader.get("traceparent")}`);
        return {};
      },
      async *pipeline({ calls }) {
        seen.push(calls.map(({ traceparent }) => traceparent).join());
        yield { results: calls.map((_, index) => ({ index, outcome: { case: "response", value: Uint8Array.of(8, index) } as const })) };
      },
    };
    await using server = await fake(handlers, kind === "connect" ? "grpc" : kind);

    const intercepted: string[] = [];
    const interceptor: Interceptor = (next) => (request) => (intercepted.push(request.method.name), next(request));
    const connect = (baseUrl: string) => ({ transport: createGrpcTransport({ baseUrl, interceptors: [interceptor] }) });
    let calls = 0;
    using kv = new Client({ endpoints: server.url, hook: () => ({ traceparent: `t${calls++}` }), ...(kind === "connect" ? { connect } : { transport: kind }) });

    assert.deepEqual(await Promise.all([kv.put("a", 1), kv.put("b", 1), kv.put("c", 1)]), [0n, 1n, 2n]);
    await kv.put("d", 1);
    assert.deepEqual(seen, ["t0,t1,t2", "unary t3"]);
    assert.deepEqual(intercepted, kind === "connect" ? ["Pipeline", "Put"] : []);
  });
}

test("puts and deletes use sequenced ids once a stream has offered them, unless the caller has an id", async (t) => {
  const node = await streamingNode(t);
  using kv = new Client({ endpoints: node.url, routing: false });
  await kv.put("a", 1);
  await kv.put("a", 1);
  await kv.put("a", 1, { requestId: "mine" });
  await kv.delete("a");

  const ids = node.messages.flat().map(({ method, request }) => fromBinary(method === "Put" ? PutRequestSchema : DeleteRequestSchema, request).requestId);
  assert.match(ids.join(" "), /^[0-9a-f]{32} (kvseq\.[0-9a-f]{32})\.1 mine \1\.2$/);
});

test("a call takes the slot that was released last, unless that was taken over ten seconds ago", (t) => {
  let now = 0;
  t.mock.method(time, "wall", () => now);
  const slots = new Slots();
  assert.equal(slots.take(), undefined);

  slots.areAccepted = true;
  const [first, second] = [slots.take(), slots.take()];
  assert.notEqual(first?.nextId(), second?.nextId());
  slots.release(first);
  slots.release(second);

  now = 10_000;
  assert.equal(slots.take(), second);
  now = 10_001;
  const third = slots.take();
  assert.ok(third !== first && third !== second);

  slots.release(third);
  now = 0;
  assert.notEqual(slots.take(), third, "the clock has been set back");
});
