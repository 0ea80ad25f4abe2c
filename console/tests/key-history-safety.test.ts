// Actions on history and quotas do what they appear to do, and say first how much they affect.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { PlanRollbackResponseSchema } from "../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { keyHistory } from "../../clients/typescript/src/history.js";
import {
  assertAccessible,
  assertRows,
  click,
  confirm,
  eventually,
  respond,
  startCluster,
} from "./support/index.js";

const cluster = await startCluster();
after(() => cluster.stop());
const { kv } = cluster;
const history = keyHistory(kv);

const stored = async (key: string) => (await kv.get(key))?.text;
const shows = (page: Page, text: string | RegExp) => page.getByText(text).first().waitFor();
const disabled = (page: Page, name: string) =>
  page.getByRole("button", { name, exact: true }).isDisabled();
const hint = (page: Page) => page.getByRole("dialog").locator(".cli-hint code").innerText();

/** Returns the last version. */
async function putAll(key: string, values: readonly unknown[]): Promise<bigint> {
  let version = 0n;
  for (const value of values) {
    version = await kv.put(key, value);
  }
  return version;
}

async function versionsOf(key: string): Promise<number> {
  let versions = 0;
  for await (const _ of history.history(key)) {
    versions++;
  }
  return versions;
}

/** Returns a time that is well between the earlier writes and the later ones. */
async function timeBetween(): Promise<string> {
  const time = Date.now() + 50;
  await eventually(() => Date.now() > time + 50);
  return new Date(time).toISOString();
}

test("a row of the recent changes rolls back only its key, unless the user widens it", async () => {
  await history.enableHistory("rows/");
  await kv.batchPut(new Map(["rows/a/1", "rows/a/2", "rows/b/1"].map((key) => [key, 1])));
  await timeBetween();
  const bad = await kv.put("rows/a/1", 2);
  await kv.put("rows/a/2", 2);
  await kv.put("rows/b/1", 2);
  await kv.put("rows/b/new", 1);
  await kv.delete("rows/b/new");
  const recreated = await kv.put("rows/b/new", 2);
  const values = () => Promise.all(["rows/a/1", "rows/a/2", "rows/b/1", "rows/b/new"].map(stored));

  await cluster.visit("#/history", async (page) => {
    await click(page, `Roll back version ${bad} of rows/a/1`);
    await shows(page, "After the rollback: Does not expire");
    await assertAccessible(page);
    await confirm(page, "Roll back");
    assert.deepEqual(await values(), ["1", "2", "2", "2"]);

    await click(page, `Roll back version ${recreated} of rows/b/new`);
    await confirm(page, "Delete");
    assert.deepEqual(await values(), ["1", "2", "2", undefined]);

    await click(page, `Roll back version ${bad} of rows/a/1`);
    await page.getByRole("link", { name: "Widen to a prefix…" }).click();
    await shows(page, "There is nothing to roll back");
    const prefix = page.getByLabel("Prefix", { exact: true });
    assert.equal(await prefix.inputValue(), "rows/a/1");
    await prefix.fill("");
    assert.ok(await disabled(page, "Preview"));
    await prefix.fill("rows/a/");
    await click(page, "Preview");
    await assertRows(page, "Steps of the rollback", ["rows/a/2 | Change"]);
  });
});

test("a pattern policy is created, covers its keys, is lowered and is disabled", () =>
  cluster.visit("#/history?tab=policies", async (page) => {
    await click(page, "Enable history");
    assert.ok(await disabled(page, "Enable"));
    await page.getByLabel("Key prefix", { exact: true }).fill("t/*/config/");
    await shows(page, "* matches only an asterisk");
    await click(page, "Pattern");
    await page.getByLabel("Keep for").fill("6M");
    await shows(page, "with the unit s, m, h or d");
    assert.ok(await disabled(page, "Enable"));
    await page.getByLabel("Keep for").fill("180d");
    await assertAccessible(page);
    const enable = await hint(page);
    await confirm(page, "Enable");
    await page.getByRole("row", { name: /t\/\*\/config\/ Pattern Ready 20 180 days/ }).waitFor();

    await putAll("t/a/config/x", [1, 2, 3, 4]);
    await putAll("t/b/config/x", [1, 2]);
    await putAll("t/a/other", [1, 2]);
    await page.goto(`${cluster.url}#/document?key=t/a/other`);
    await shows(page, "No history is kept for this key");
    await page.goto(`${cluster.url}#/document?key=t/b/config/x`);
    await page.getByLabel("Versions of the key").waitFor();
    await page.goto(`${cluster.url}#/history?prefix=t/b/`);
    await assertRows(page, "Newest changes", ["t/b/config/x", "t/b/config/x"]);

    await page.getByRole("link", { name: "Policies" }).click();
    await click(page, "Change the limits for t/*/config/");
    await page.getByLabel("Versions per key").fill("3");
    await shows(page, "This deletes 1 past version of 1 key.");
    assert.equal(await versionsOf("t/a/config/x"), 4);
    await confirm(page, "Save");
    await eventually(async () => (await versionsOf("t/a/config/x")) === 3);

    await click(page, "Disable history for t/*/config/");
    await shows(page, "This deletes 3 past versions of 2 keys.");
    const disable = await hint(page);
    await page.getByLabel("Type disable").fill("disable");
    await confirm(page, "Disable");
    assert.doesNotMatch(await cluster.cli("history", "list"), /config/);

    await eventually(() => cluster.shell(enable));
    assert.match(await cluster.cli("history", "list"), /t\/\*\/config\//);
    await cluster.shell(`${disable} --yes`);
    assert.doesNotMatch(await cluster.cli("history", "list"), /config/);
  }));

test("a grace period is shown, and the form counts what ending it deletes", async () => {
  await history.enableHistory("grace/");
  await putAll("grace/a", [1, 2, 3, 4]);
  const response = await cluster.fetch("/api/v1/history/enable", {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ prefix: "grace/", versions: 2, graceSeconds: 3_600 }),
  });
  assert.ok(response.ok, await response.text());

  await cluster.visit("#/history?tab=policies", async (page) => {
    await shows(page, "Grace period: the earlier limits apply until");
    await click(page, "Change the limits for grace/");
    await shows(page, "This deletes 2 past versions of 1 key.");
    await page.getByLabel("Versions per key").fill("20");
    await shows(page, "This deletes 0 past versions.");
    await confirm(page, "Save");
    await page.getByText("Grace period").waitFor({ state: "detached" });
    assert.equal(await versionsOf("grace/a"), 4);
  });
});

test("a prefix that is entered as a key is not purged until the user chooses the prefix", async () => {
  await history.enableHistory("leak/");
  await putAll("leak/a/1", ["secret", "new"]);
  await putAll("leak/b/1", [1, 2]);

  await cluster.visit("#/history?tab=policies", async (page) => {
    await click(page, "Purge…");
    await page.getByLabel("Key", { exact: true }).fill("leak/a/");
    await shows(page, "No key with exactly this name has a history");
    assert.ok(await disabled(page, "Purge"));

    await click(page, "Use as a prefix");
    await page.getByLabel("Key prefix", { exact: true }).fill("");
    assert.equal(await page.getByLabel("Type purge").count(), 0);
    await page.getByLabel("All keys").check();
    assert.equal(await hint(page), "kvstore history purge --all");

    await page.getByLabel("Key prefix", { exact: true }).fill("leak/a/");
    await shows(page, "This deletes 1 past version of 1 key.");
    assert.ok(await disabled(page, "Purge"));
    await assertAccessible(page);
    await cluster.shell(`${await hint(page)} --dry-run`);
    await page.getByLabel("Type purge").fill("purge");
    await click(page, "Purge");
    await shows(page, "Purged 1 past version.");
    assert.deepEqual([await versionsOf("leak/a/1"), await versionsOf("leak/b/1")], [1, 2]);
  });
});

test("a rollback shows and restores the lifetime that a key had", async () => {
  await history.enableHistory("life/");
  await kv.put("life/kept", 1, { ttl: 600 });
  await kv.touch("life/kept", null);
  await kv.put("life/timed", 1);
  await kv.touch("life/timed", 7_200);
  const time = await timeBetween();
  const changed = await kv.put("life/kept", 2);
  await kv.touch("life/timed", null);

  await cluster.visit("#/history?prefix=life/", async (page) => {
    await click(page, `Roll back version ${changed} of life/kept`);
    await shows(page, "After the rollback: Does not expire");
    await confirm(page, "Cancel");

    await page.goto(`${cluster.url}#/history?tab=rollback&prefix=life/&at=${time}`);
    await page.getByRole("row", { name: /life\/kept Change \d+ never/ }).waitFor();
    await page.getByRole("row", { name: /life\/timed Change expiry \d+ TTL of 2 hours/ }).waitFor();
    assert.equal(await page.getByText("approximate").count(), 0);
    await click(page, "Roll back…");
    await click(page, "Roll back 2 keys");
    await shows(page, "Rolled back 2 keys.");
    assert.equal((await kv.get("life/kept"))?.ttl, undefined);
    assert.ok(((await kv.get("life/timed"))?.ttl ?? 0) > 7_000);

    await respond(page, "PlanRollback", PlanRollbackResponseSchema, { approximate: true });
    await confirm(page, "Close");
    await shows(page, "This plan is approximate");
  });
});

test("a quota says what it blocks, and a full tenant is freed by following its error", async () => {
  await history.enableHistory("full/");
  await putAll(
    "full/a/1",
    ["x", "y", "z"].map((letter) => letter.repeat(1_000)),
  );
  await kv.delete("full/a/1");
  await kv.put("full/a/2", 1);

  await cluster.visit("#/quotas", async (page) => {
    await click(page, "New quota");
    await click(page, "Prefix");
    await page.getByLabel("Maximum keys").fill("1");
    assert.ok(await disabled(page, "Set quota"));
    await page.getByLabel("All keys").check();
    await shows(page, /blocks writes that add data for 1 tenant: the whole store/);
    await cluster.shell(`${await hint(page)} --dry-run`);

    await click(page, "Pattern");
    await page.getByLabel("Key pattern").fill("full/*/");
    await shows(page, /for 1 tenant: full\/a\/ \(1 key/);
    await assertAccessible(page);
    await page.getByLabel("Maximum keys").fill("");
    await page.getByLabel("Maximum size").fill("2KiB");
    await shows(page, "The check omits indexes and history");
    await confirm(page, "Set quota");
    await shows(page, "1 tenant is full: full/a/");

    await page.goto(`${cluster.url}#/new?key=full/a/3`);
    await page.getByLabel("Document, as JSON").press("Control+a");
    await page.keyboard.insertText("42");
    await click(page, "Create");
    await shows(page, /it has .* KiB, of which .* KiB is history/);
    page.once("dialog", (question) => void question.accept());
    await page.getByRole("link", { name: "the tenant's quota page" }).click();

    await shows(page, /full\/a\/ uses .* KiB, of which .* KiB is history/);
    await assertAccessible(page);
    await page.getByLabel("Purge history of full/a/").first().click();
    await shows(page, "This deletes 3 past versions of 1 key.");
    await page.getByLabel("Type purge").fill("purge");
    await click(page, "Purge");
    await shows(page, "Purged 3 past versions.");
    await eventually(() => kv.put("full/a/3", 42));
  });
});
