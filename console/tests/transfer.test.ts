// Import, export and delete of a prefix, on five nodes so that batches span shards.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { KvError } from "../../clients/typescript/src/browser.js";
import { runJob, type TxnClient } from "../src/transfer/batches.js";
import { assertAccessible, MARKUP, PRECISE, startCluster, tabTo } from "./support/index.js";

// With these limits, a batch of 500 conditional writes has to be halved twice.
const settings = {
  "kvstore.limits.batch-entries": 300,
  "kvstore.limits.value-size": "2KiB",
  "kvstore.limits.page-items-default": 100,
};
const cluster = await startCluster({ nodes: 5, auth: true, settings });
after(() => cluster.stop());
const { kv } = cluster;

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const shows = (page: Page, text: string) => page.getByRole("dialog").getByText(text).waitFor();
const keysOf = (prefix: string, length: number) =>
  Array.from({ length }, (_, n) => `${prefix}${1000 + n}`);
const fileOf = (keys: string[], value: unknown = "new") =>
  keys.map((key) => `${JSON.stringify({ key, value })}\n`).join("");
const fill = (prefix: string, length: number) =>
  kv.batchPut(new Map(keysOf(prefix, length).map((key, n) => [key, { n }])));

function choose(page: Page, text: string): Promise<void> {
  return page
    .locator("input[type=file]")
    .setInputFiles({ name: "keys.ndjson", mimeType: "text/plain", buffer: Buffer.from(text) });
}

async function exported(page: Page, keys: number): Promise<string> {
  await button(page, "Export").click();
  const [download] = await Promise.all([
    page.waitForEvent("download"),
    button(page, `Export ${keys} keys`).click(),
  ]);
  await shows(page, "The file is a point-in-time snapshot");
  await button(page, "Close").click();
  return download.path();
}

/** Lets `passed` calls through, and then fails all others as a proxy's 404 would. */
async function failAfter(page: Page, method: string, passed: number): Promise<void> {
  let calls = 0;
  await page.route(`**/${method}`, (route) =>
    calls++ < passed ? route.continue() : route.fulfill({ status: 404 }),
  );
}

test("exports round-trip with the CLI in both directions", async () => {
  const texts = [
    PRECISE,
    " 1.0",
    "1e999",
    "null",
    '"\\ud800"',
    '"\\ud83d\\ude00 é"',
    '{"a": 1,"a": 2}',
  ];
  await kv.txn({ do: texts.map((text, n) => ({ put: `trip/${n}`, text })) });
  await kv.putRaw(`trip/${MARKUP}\n\x7f\u202e`, Uint8Array.of(0, 255), { ttl: 9_999 });
  await kv.putRaw(`trip/0${"long".repeat(250)}`, new Uint8Array());
  const stable = (text: string) =>
    text
      .trim()
      .replace(/"version":\d+/g, "")
      .replace(/"ttl":9\d{3}/g, "ttl");
  const original = await cluster.cli("scan", "trip/");
  await cluster.visit("#/keys?prefix=trip/", async (page) => {
    const path = await exported(page, 9);
    assert.equal(stable(await readFile(path, "utf8")), stable(original));
    await kv.deleteRange({ prefix: "trip/" });
    await cluster.cli("batch", path);
    assert.equal(stable(await cluster.cli("scan", "trip/")), stable(original));

    await kv.deleteRange({ prefix: "trip/" });
    await button(page, "Import").click();
    await choose(page, `${original}\n{"key":"trip/lock","value":1,"lease":"5"}`);
    await shows(page, "Left out: 1 leased key");
    await assertAccessible(page);
    await button(page, "Import 9 keys").click();
    await shows(page, "Imported 9 keys.");
    assert.equal(stable(await cluster.cli("scan", "trip/")), stable(original));
  });
});

test("a prefix user's import is checked first, and overwrites only on request", () =>
  cluster.visit(
    "#/keys?prefix=orders/a/",
    async (page) => {
      await button(page, "Import").click();
      await choose(page, fileOf(["orders/a/1", "orders/a/1", "orders/b", MARKUP]));
      await shows(page, 'Line 2: Duplicate key "orders/a/1", first in line 1');
      await shows(page, 'Line 3: "orders/b" is outside the prefix');
      await shows(page, 'Line 4: Your role may not write "<img');
      await choose(page, fileOf(["orders/a/1"]) + fileOf(["orders/a/2"], "é".repeat(1024)));
      await shows(page, "Line 2: The value has 2,050 bytes");
      await choose(page, fileOf([`orders/a/${"k".repeat(4088)}`]));
      await shows(page, "Line 1: The key has 4,097 bytes");
      assert.ok(await page.locator("dialog [type=submit]").isDisabled());
      assert.equal(await kv.count({ prefix: "orders/" }), 0);

      await fill("orders/a/", 20);
      const file = fileOf(keysOf("orders/a/", 50));
      const imported = () =>
        kv.count({ prefix: "orders/", filter: [{ pointer: "", op: "==", value: "new" }] });
      await choose(page, file);
      await shows(page, "30 new, 20 existing");
      await kv.put("orders/a/1049", "concurrent");
      await button(page, "Import 30 keys").click();
      await shows(page, "Skipped 21 keys");
      assert.equal(await imported(), 29);

      await button(page, "Close").click();
      await button(page, "Import").click();
      await choose(page, file);
      await page.getByLabel("Overwrite").check();
      await button(page, "Import 50 keys").click();
      await shows(page, "Imported 50 keys.");
      assert.equal(await imported(), 50);
    },
    { as: "prefix" },
  ));

test("export and delete honour the filter, and delete keeps later writes", async () => {
  await fill("some/", 10);
  await cluster.visit("#/keys?prefix=some/&where=n<4", async (page) => {
    assert.equal(
      (await readFile(await exported(page, 4), "utf8")).trim(),
      await cluster.cli("scan", "some/", "--where=n<4"),
    );
    await tabTo(page, "Delete…");
    await page.keyboard.press("Enter");
    await button(page, "Delete 4 keys").waitFor();
    await kv.batchPut({ "some/1000": { n: 99 }, "some/new": { n: 1 } });
    await tabTo(page, "Delete 4 keys");
    await page.keyboard.press("Enter");
    await shows(page, "Deleted 3 keys.");
    await shows(page, "Skipped 1 key");
    assert.equal(await kv.count({ prefix: "some/" }), 8);
  });
});

test("failed and stopped transfers report exactly what was done", () =>
  cluster.visit("#/keys?prefix=part/", async (page) => {
    let downloads = 0;
    page.on("download", () => downloads++);
    await button(page, "Import").click();
    await choose(page, fileOf(keysOf("part/", 500)));
    await shows(page, "500 new");
    await failAfter(page, "Txn", 4);
    await button(page, "Import 500 keys").click();
    await shows(page, "Failed. Imported");
    const stored = await kv.count({ prefix: "part/" });
    await shows(page, `Imported ${stored} of 500 keys`);
    await shows(page, `starting at part/${1000 + stored} (line ${stored + 1})`);
    await fill("part/", 300);
    await page.unrouteAll();
    await button(page, "Close").click();

    await page.getByRole("table").getByText("1000").first().waitFor();
    await button(page, "Export").click();
    await button(page, "Export 300 keys").waitFor();
    await failAfter(page, "Range", 1);
    await button(page, "Export 300 keys").click();
    await shows(page, "Failed. No file was saved.");
    await button(page, "Close").click();
    await page.route("**/Range", () => {});
    await button(page, "Export").click();
    await button(page, "Export 300 keys").click();
    await button(page, "Stop").click();
    await shows(page, "Stopped. No file was saved.");
    await page.unrouteAll();
    await button(page, "Close").click();

    await button(page, "Delete…").click();
    assert.ok(await button(page, "Delete 300 keys").isDisabled());
    await assertAccessible(page);
    await page.getByLabel("to confirm").fill("delete 300");
    let calls = 0;
    await page.route("**/Txn", async (route) => {
      if (++calls === 2) {
        await button(page, "Stop").click();
      }
      await route.continue();
    });
    await button(page, "Delete 300 keys").click();
    await shows(page, "Stopped. Deleted 150 of 300 keys.");
    assert.equal(await kv.count({ prefix: "part/" }), 150);
    assert.equal(downloads, 0);
  }));

test("deleting everything needs a typed confirmation, even for a few keys", async () => {
  await kv.deleteRange({ all: true });
  // A decoder that drops a leading byte order mark would confuse these keys.
  await kv.batchPut({ a: 1, "\ufeffa": 2 });
  await cluster.visit("#/keys", async (page) => {
    assert.equal(
      (await readFile(await exported(page, 2), "utf8")).trim(),
      await cluster.cli("scan"),
    );
    await button(page, "Delete…").click();
    assert.ok(await button(page, "Delete 2 keys").isDisabled());
    await page.getByLabel("to confirm").fill("delete everything");
    await page.keyboard.press("Enter");
    await shows(page, "Deleted 2 keys.");
    assert.equal(await kv.count(), 0);
  });
});

test("a batch without a response is counted as unknown", async () => {
  const failure = new KvError("outcome-unknown", "UNAVAILABLE", "", "connection lost");
  let calls = 0;
  const client: TxnClient = {
    txn: async () =>
      calls++ ? Promise.reject(failure) : { succeeded: true, failedConditions: [], results: [] },
  };
  const job = {
    items: keysOf("k", 1_200),
    size: () => 1,
    operation: (key: string) => ({ delete: key }),
  };
  assert.deepEqual(await runJob(client, job, new AbortController().signal, () => {}), {
    total: 1_200,
    applied: 500,
    skipped: 0,
    unknown: 500,
    failure,
  });
});
