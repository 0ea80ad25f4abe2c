// The server that the tests of one file share. Each file runs in its own process, and so has its own server.

import { after } from "node:test";

import { startTestServer } from "../src/testing.js";

export const testServer = await startTestServer();
after(() => testServer.stop());

// Examples and other child processes find the server in their environment.
process.env["KVSTORE_ENDPOINTS"] = testServer.grpc;
delete process.env["KVSTORE_SECURITY_DIR"];
