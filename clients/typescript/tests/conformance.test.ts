// Runs the suite of all clients over gRPC and gRPC-Web, on the cluster in KVSTORE_ENDPOINTS and KVSTORE_HTTP or on a test server.

import assert from "node:assert/strict";
import { after, describe, test } from "node:test";

import { aggregate, Client, keyHistory, typed } from "../src/node.js";
import { runCase } from "./cases.js";
import { suite } from "./suite.js";

const external = { grpc: process.env["KVSTORE_ENDPOINTS"], http: process.env["KVSTORE_HTTP"] };
const { grpc, http } = external.grpc ? external : (await import("./server.js")).testServer;
assert.ok(http, "KVSTORE_ENDPOINTS is set, so set KVSTORE_HTTP to the cluster's HTTP port");

for (const [transport, endpoints] of [
  ["grpc", grpc],
  ["grpc-web", http],
] as const) {
  describe(`conformance over ${transport}`, () => {
    const client = new Client({ endpoints, transport, timeoutMs: 30_000 });
    after(() => client.close());
    for (const [file, cases] of suite()) {
      for (const each of cases) {
        test(`${file}: ${each.name}`, () => runCase(client, each, { aggregate, keyHistory, typed }));
      }
    }
  });
}
