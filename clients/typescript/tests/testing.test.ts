// Tests the test server that the package ships.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { startTestServer } from "../src/testing.js";

function script(t: TestContext, body: string): string {
  const directory = mkdtempSync(join(tmpdir(), "kvstore-script-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const path = join(directory, "kvstore");
  writeFileSync(path, `#!/bin/sh\n${body}\n`, { mode: 0o755 });
  return path;
}

/** A zombie has ended, but a container may have no init process that reaps it. */
function isRunning(pid: number): boolean {
  try {
    process.kill(pid, 0);
    return process.platform !== "linux" || !readFileSync(`/proc/${pid}/stat`, "utf8").includes(") Z ");
  } catch {
    return false;
  }
}

test("parallel servers are isolated from each other and from the environment, and apply their settings", async (t) => {
  for (const name of ["KVSTORE_ENDPOINTS", "KVSTORE_SECURITY_DIR"]) {
    process.env[name] = "not valid";
    t.after(() => delete process.env[name]);
  }
  const started = await Promise.all([startTestServer(), startTestServer({ settings: { "kvstore.limits.key-size": "64B" } })]);
  await using plain = started[0];
  await using limited = started[1];

  await plain.client.put("k".repeat(65), 1);
  await assert.rejects(limited.client.put("k".repeat(65), 1), { kind: "invalid-argument" });
  using web = plain.connect({ transport: "grpc-web" });
  assert.deepEqual([await web.count(), await limited.client.count()], [1, 0]);

  assert.ok(existsSync(limited.log));
  await limited.stop();
  assert.ok(!existsSync(dirname(limited.log)));
  await assert.rejects(limited.client.get("a"), /closed/);
});

test("a failed start names its cause and the remedy", async (t) => {
  await assert.rejects(startTestServer({ settings: { "kvstore.nonsense": 1 } }), /exited with status.*kvstore\.nonsense/s);

  const old = script(t, "echo \"error: unrecognized subcommand 'test-server'\" >&2; exit 2");
  await assert.rejects(startTestServer({ binary: old }), /status 2; set KVSTORE/);
  await assert.rejects(startTestServer({ binary: `${old}-missing` }), /ENOENT.*set KVSTORE/);
  await assert.rejects(startTestServer({ binary: script(t, "echo hello; read line") }), /printed "hello.*set KVSTORE/);
});

test("stop reports an unclean exit", async (t) => {
  const server = await startTestServer({ binary: script(t, '"$KVSTORE" "$@"; echo panic >&2; exit 3') });
  await assert.rejects(server.stop(), /status 3\npanic/);
});

for (const [type, load, ending, exit] of [
  ["commonjs", 'Promise.resolve(require("@kvstore/client/testing"))', "", [0, null]],
  ["module", 'import("@kvstore/client/testing")', 'process.kill(process.pid, "SIGKILL")', [null, "SIGKILL"]],
] as const) {
  test(`a ${type} program that ${ending ? "is killed" : "never stops its server"} leaves nothing behind`, { timeout: 60_000 }, async (t) => {
    const binary = script(t, 'echo $$ >"$0.pid"; exec "$KVSTORE" "$@"');
    const program = `${load}.then(async ({ startTestServer }) => {
      const server = await startTestServer(${JSON.stringify({ binary })});
      await server.client.put("a", 1);
      process.stdout.write(server.log, () => { ${ending} });
    })`;
    const child = spawn(process.execPath, [`--input-type=${type}`, "--eval", program], {
      cwd: new URL("../..", import.meta.url),
      stdio: ["ignore", "pipe", "inherit"],
    });
    t.after(() => void child.kill());

    const [[log], status] = await Promise.all([once(child.stdout, "data"), once(child, "exit")]);
    assert.deepEqual(status, exit);

    const pid = Number(readFileSync(`${binary}.pid`, "utf8"));
    while (isRunning(pid)) await sleep(20, undefined, { signal: t.signal });
    assert.ok(!existsSync(dirname(String(log))));
  });
}
