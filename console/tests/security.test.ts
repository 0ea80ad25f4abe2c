// A node that requires authentication. Users open the console with a token as the password.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";

import { launch, visit } from "./browser.js";
import { end, freePorts, PROGRAM, start } from "./nodes.js";

const START_MAX_MS = 30_000;

test("a token opens the console, and its user may do no more than it may", async () => {
  const directory = await mkdtemp(join(tmpdir(), "kvstore-console-"));
  const [port, grpcPort] = await freePorts(2);
  const security = join(directory, "security");
  const run = (...given: string[]) =>
    promisify(execFile)(PROGRAM, given, {
      env: {
        PATH: process.env.PATH,
        KVSTORE_ENDPOINTS: `https://127.0.0.1:${grpcPort}`,
        KVSTORE_SECURITY_DIR: join(security, "admin"),
      },
    });
  await run("cert", "create", "--out", security, "n1=127.0.0.1");
  const node = start(directory, {
    "server.port": port as number,
    "kvstore.grpc.port": grpcPort as number,
    "kvstore.storage.data-dir": join(directory, "data"),
    "kvstore.security.dir": join(security, "n1"),
  });
  const browser = await launch();
  try {
    const deadline = Date.now() + START_MAX_MS;
    while (!(await run("health").catch(() => undefined))) {
      assert.ok(Date.now() < deadline, "the node does not become ready");
    }
    await run("put", "greeting", '"hello"');
    await run("user", "set", "ada", "--role", "reader");
    await run("token", "create", "ada", "--out", join(directory, "ada"));
    const password = (await readFile(join(directory, "ada", "token"), "utf8")).trim();

    const url = `https://127.0.0.1:${port}/`;
    const options = { ignoreHTTPSErrors: true };
    const wrong = await browser.newContext({
      ...options,
      httpCredentials: { username: "ada", password: `${password}x` },
    });
    assert.equal((await wrong.request.get(`${url}api/v1/json/greeting`)).status(), 401);
    await wrong.close();

    await visit(
      browser,
      `${url}#/document?key=greeting`,
      async (page) => {
        await page.getByText("hello").first().waitFor();
        await page.getByText("Edit").click();
        await page.keyboard.press("Control+a");
        await page.keyboard.type("1");
        await page.keyboard.press("Control+s");
        await page.getByText("NOT_ALLOWED").waitFor();
      },
      { ...options, httpCredentials: { username: "ada", password } },
    );
  } finally {
    await browser.close();
    await end([node]);
    await rm(directory, { recursive: true, force: true });
  }
});
