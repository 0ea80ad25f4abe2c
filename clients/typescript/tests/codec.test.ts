// Compares the fields that src/codec.ts lists with the generated code.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create, fromBinary, toBinary, type DescMessage, type MessageInitShape } from "@bufbuild/protobuf";

import { KvService, PipelinedCallSchema, PipelinedResultSchema, PipelineRequestSchema, PipelineResponseSchema } from "../gen/kvstore/v1/kv_pb.js";
import { CODECS, encodeCall, encodeMessage, readResults, type Codec } from "../src/codec.js";

type Name = keyof typeof CODECS;

const TEXTS = ["", "a", "\u{feff}é😀", ...[64, 65, 127, 128, 5_000].flatMap((length) => ["x".repeat(length), `${"x".repeat(length - 1)}é`])];
const VERSIONS = [0n, 127n, 128n, 2n ** 32n, 2n ** 53n - 1n, 2n ** 53n + 1n, 2n ** 64n - 1n];
const TTLS = [0, 128, 2 ** 32 - 1];
const CONTENTS = [...TEXTS.map((value) => ({ case: "value", value })), ...[0, 200].map((length) => ({ case: "raw", value: new Uint8Array(length).fill(255) }))];

/** Values for every field of each method's request and response. */
const FIELDS = {
  get: [{ key: TEXTS, consistency: [0, 3], pointer: TEXTS }, { key: TEXTS, content: CONTENTS, version: VERSIONS, ttl: TTLS, lease: VERSIONS }],
  put: [
    { key: TEXTS, content: CONTENTS, ttl: TTLS, ifVersion: VERSIONS, requestId: TEXTS, keepTtl: [false, true], lease: VERSIONS, comment: TEXTS, ifExists: [false, true] },
    { version: VERSIONS },
  ],
  delete: [{ key: TEXTS, ifVersion: VERSIONS, requestId: TEXTS, comment: TEXTS }, { deleted: [false, true] }],
} satisfies Partial<Record<Name, Record<string, unknown[]>[]>>;

/** Returns messages with each value alone, and one with all fields. Fails if the schema has a field without values. */
function samples(schema: DescMessage, fields: Record<string, unknown[] | undefined> = {}): Record<string, unknown>[] {
  assert.deepEqual(Object.keys(fields), schema.members.map(({ localName }) => localName), `src/codec.ts must handle every field of ${schema.name}`);
  const entries = Object.entries(fields) as [string, unknown[]][];
  return [Object.fromEntries(entries.map(([name, values]) => [name, values[1]])), ...entries.flatMap(([name, values]) => values.map((value) => ({ [name]: value })))];
}

function encoded<Desc extends DescMessage>(schema: Desc, init: MessageInitShape<Desc>): Uint8Array {
  return toBinary(schema, create(schema, init));
}

function decoded(message: Uint8Array, codec: Codec): unknown[] {
  const events: unknown[] = [];
  const epoch = readResults(message, {
    codecOf: (index) => (index === 9 ? undefined : codec),
    succeeded: (index, response) => events.push([index, response]),
    failed: (index, { code }) => events.push([index, code]),
    declined: (index) => events.push([index, "declined"]),
  });
  return [...events, epoch];
}

for (const name of ["get", "put", "delete"] as const) {
  const { input, output, name: method } = KvService.method[name] as { input: DescMessage; output: DescMessage; name: string };
  const codec: Codec = CODECS[name];

  test(`${method}: requests are encoded like the generated code does`, () => {
    const written: Uint8Array[] = [];
    const calls = samples(input, FIELDS[name][0]).map((request, index) => {
      const trace = { traceparent: index % 2 === 0 ? "parent" : undefined, tracestate: index % 3 === 0 ? "state" : undefined };
      written.push(encodeCall({ codec, request, ...trace }, 5_000) ?? assert.fail("too large"));
      return { method, request: encoded(input, request), timeoutMs: 5_000, traceparent: trace.traceparent ?? "", tracestate: trace.tracestate ?? "" };
    });
    assert.deepEqual(fromBinary(PipelineRequestSchema, encodeMessage(written)), create(PipelineRequestSchema, { calls }));
  });

  test(`${method}: responses are decoded like the generated code does, and unknown fields are skipped`, () => {
    const unknownFields = [0x78, 0x80, 1, 0x7a, 1, 0, 0x7d, 1, 2, 3, 4, 0x79, 1, 2, 3, 4, 5, 6, 7, 8];
    for (const [index, response] of samples(output, FIELDS[name][1]).entries()) {
      const value = Uint8Array.of(...unknownFields, ...encoded(output, response));
      const message = encoded(PipelineResponseSchema, { results: [{ index: 1_000 * index, outcome: { case: "response", value } }] });
      assert.deepEqual(decoded(Buffer.from(message), codec), [[1_000 * index, create(output, response)], undefined]);
    }
  });
}

test("the envelopes have no field that the codec lacks", () => {
  const schemas = [PipelineRequestSchema, PipelinedCallSchema, PipelineResponseSchema, PipelinedResultSchema];
  assert.deepEqual(schemas.map(({ fields }) => fields.length), [1, 5, 2, 4]);
});

test("each result has its own outcome, and a truncated message is an error", () => {
  const message = encoded(PipelineResponseSchema, {
    epoch: 7n,
    results: [
      { index: 2, outcome: { case: "declined", value: true } },
      { index: 9, outcome: { case: "response", value: Uint8Array.of(8, 1) } },
      { index: 0, outcome: { case: "status", value: { code: 5 } } },
    ],
  });
  assert.deepEqual(decoded(message, CODECS.put), [[2, "declined"], [0, 5], 7n]);
  for (const length of [1, 3, message.length - 1]) {
    assert.throws(() => decoded(message.subarray(0, length), CODECS.put), /EOF|illegal tag/);
  }
});

test("a request is measured in bytes, and a large or invalid one leaves no trace in the next", () => {
  const encode = (request: object) => encodeCall({ codec: CODECS.put, request, traceparent: undefined, tracestate: undefined }, 1);
  const small = encode({ key: "a" });
  assert.ok(small);
  for (const rejected of [{ key: "€".repeat(6_000) }, { key: "a", ttl: -1 }]) {
    assert.equal(encode(rejected), undefined);
    assert.deepEqual(encode({ key: "a" }), small);
  }
});
