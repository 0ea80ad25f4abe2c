// Tests the call hook, and the README's example with the OpenTelemetry SDK.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";

import { Code } from "@connectrpc/connect";

import { KvError, type CallHook } from "../src/node.js";
import { fake, refusal, runProgram, TestClient, TestClock } from "./fake.js";
import { streamingNode } from "./streaming.js";

test("with the README's hook, concurrent calls have a span each, and send it on the stream", async (t) => {
  const readme = await readFile(new URL("../../README.md", import.meta.url), "utf8");
  const example = /## Traces\n.*?```ts\n(.*?)```/s.exec(readme)?.[1];
  const node = await streamingNode(t);
  const program = `
    import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
    const exporter = new InMemorySpanExporter();
    const provider = new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] });
    provider.register();
    ${example}

    const handle = (number) => tracer.startActiveSpan("request", async (span) => {
      await kv.put("key/" + number, number);
      span.end();
    });
    await Promise.all(Array.from({ length: 50 }, (_, number) => handle(number)));
    await kv.stats().catch(() => undefined);

    await provider.forceFlush();
    const describe = (span) => ({ ...span.spanContext(), name: span.name, parent: span.parentSpanContext?.spanId, status: span.status.code });
    console.log(JSON.stringify(exporter.getFinishedSpans().map(describe)));
  `;
  const spans: { name: string; traceId: string; spanId: string; parent?: string; status: number }[] = JSON.parse(await runProgram(program, node.url));

  const named = (name: string): typeof spans => spans.filter((span) => span.name === name);
  const puts = named("kvstore Put");
  assert.equal(puts.length, 50);
  assert.deepEqual(new Set(puts.map(({ parent }) => parent)), new Set(named("request").map(({ spanId }) => spanId)));
  assert.deepEqual(node.messages.map((calls) => new Set(calls.map(({ traceparent }) => traceparent))), [new Set(puts.map((span) => `00-${span.traceId}-${span.spanId}-01`))]);
  assert.deepEqual([...puts.slice(0, 1), ...named("kvstore Stats")].map(({ status }) => status), [0, 2]);
});

test("the hook runs once around all attempts, and once for each page", async () => {
  const events: string[] = [];
  await using server = await fake({
    batchPut: (_request, { requestHeader }) => {
      events.push(`${requestHeader.get("traceparent")} ${requestHeader.get("tracestate")}`);
      throw events.length === 2 ? refusal(Code.Unavailable, "NO_LEADER") : refusal(Code.InvalidArgument, "INVALID_KEY");
    },
    range: ({ pageToken }) => ({ items: [{ key: "a" }], nextPageToken: pageToken === "" ? "next" : "" }),
  });
  const hook: CallHook = (method) => {
    events.push(method);
    return { traceparent: "parent", tracestate: "state", end: (error) => events.push(`end ${error?.reason}`) };
  };
  using kv = new TestClient({ endpoints: server.url, hook }, new TestClock());

  await assert.rejects(kv.batchPut({ a: 1 }), KvError);
  await assert.rejects(kv.batchPut({ a: 1 }, { headers: { Traceparent: "own" } }), KvError);
  await Array.fromAsync(kv.range());
  assert.deepEqual(events, [
    ...["BatchPut", "parent state", "parent state", "end INVALID_KEY"],
    ...["BatchPut", "own null", "end INVALID_KEY"],
    ...["Range", "end undefined", "Range", "end undefined"],
  ]);
});

test("a hook that throws fails only a call that has not started", async (t) => {
  const node = await streamingNode(t);
  const warn = t.mock.method(console, "warn", () => undefined);
  const fail = (): never => {
    throw new RangeError("a bug in the hook");
  };
  using kv = new TestClient({ endpoints: node.url, hook: (method) => (method === "Get" ? fail() : { end: fail }) }, new TestClock());

  const results = await Promise.allSettled([kv.get("a"), kv.put("a", 1)]);
  assert.deepEqual(results.map((result) => (result.status === "fulfilled" ? result.value : result.reason.name)), ["RangeError", 0n]);
  assert.deepEqual([node.messages.flat().map(({ method }) => method), warn.mock.callCount()], [["Put"], 1]);
});
