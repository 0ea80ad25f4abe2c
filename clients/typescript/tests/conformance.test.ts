// Runs the suite of all clients over gRPC and gRPC-Web, on the cluster in KVSTORE_ENDPOINTS and KVSTORE_HTTP or on a test server.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";

import { aggregate, changeFeeds, Client, jobQueues, keyHistory, PermanentError, typed } from "../src/node.js";
import { runCase } from "./cases.js";
import { suite } from "./suite.js";

const external = { grpc: process.env["KVSTORE_ENDPOINTS"], http: process.env["KVSTORE_HTTP"] };
const { grpc, http } = external.grpc ? external : (await import("./server.js")).testServer;
assert.ok(http, "KVSTORE_ENDPOINTS is set, so set KVSTORE_HTTP to the cluster's HTTP port");

const pipelining = process.env["CONFORMANCE_PIPELINING"];

async function readUntilClosed(client: Client): Promise<void> {
  while ((await client.get("absent").catch(() => "closed")) === undefined) {
    // The next get starts at once.
  }
}

for (const [transport, endpoints] of [
  ["grpc", grpc],
  ["grpc-web", http],
] as const) {
  describe(`conformance over ${transport}`, () => {
    const client = new Client({ endpoints, transport, timeoutMs: 30_000, pipelining: pipelining !== "off" });
    before(() => {
      for (let started = 0; pipelining !== undefined && started < 12; started++) {
        void readUntilClosed(client);
      }
    });
    after(() => client.close());
    for (const [file, cases] of suite()) {
      for (const each of cases) {
        test(`${file}: ${each.name}`, () => runCase(client, each, { aggregate, changeFeeds, jobQueues, keyHistory, PermanentError, typed }));
      }
    }
  });
}
