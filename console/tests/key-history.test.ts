// The History page, and the timeline's cases beyond `key-history-repair.test.ts`.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { keyHistory } from "../../clients/typescript/src/history.js";
import { assertAccessible, eventually, startCluster } from "./support/index.js";

const cluster = await startCluster({ auth: true });
after(() => cluster.stop());
const { kv } = cluster;
const history = keyHistory(kv);

const stored = async (key: string) => (await kv.get(key))?.text;
const button = (page: Page, name: string | RegExp) =>
  page.getByRole("button", { name, exact: true });
const link = (page: Page, name: string) => page.getByRole("link", { name, exact: true });
const shows = (page: Page, text: string | RegExp) => page.getByText(text).first().waitFor();
const showsKeys = (page: Page, keys: string[]) =>
  eventually(async () => assert.deepEqual(await page.getByRole("rowheader").allInnerTexts(), keys));

async function confirm(page: Page, name: string): Promise<void> {
  await button(page, name).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

async function enter(page: Page, text: string): Promise<void> {
  await page.getByLabel("Document, as JSON").press("Control+a");
  await page.keyboard.insertText(text);
}

/** Returns a time that is well between the earlier writes and the later ones. */
async function timeBetween(): Promise<string> {
  const time = Date.now() + 50;
  await eventually(() => Date.now() > time + 50);
  return new Date(time).toISOString();
}

test("an administrator enables history, changes its limits, purges a key and disables it", async () => {
  const leaked = await kv.put("config/db", "hunter2");
  await cluster.visit("#/document?key=config/db", async (page) => {
    await button(page, "Delete…").click();
    await shows(page, "only a backup can undo this");
    assert.equal(await page.getByLabel("Comment").count(), 0);
    await confirm(page, "Cancel");

    await link(page, "Enable history for a prefix").click();
    await button(page, "Enable history").click();
    await page.getByLabel("Key prefix", { exact: true }).fill("config/");
    await page.getByLabel("Keep for").fill("30");
    await shows(page, "with the unit");
    await page.getByLabel("Keep for").fill("30d");
    await confirm(page, "Enable");
    await page.getByRole("row", { name: /config\/ Ready 20 30 days .* \d.*B/ }).waitFor();
    assert.match(await cluster.shell(await page.locator(".cli-hint code").innerText()), /config\//);
    await assertAccessible(page);

    await button(page, "Change the limits for config/").click();
    await page.getByLabel("Versions per key").fill("5");
    await shows(page, "This deletes 0 past versions");
    await assertAccessible(page);
    await confirm(page, "Save");
    await page.getByRole("row", { name: /Ready 5 30 days/ }).waitFor();

    await kv.put("config/db", "replaced");
    await page.goto(`${cluster.url}#/document?key=config/db`);
    await shows(page, "hunter2");
    await button(page, "Purge…").click();
    await shows(page, "This deletes 1 past version of 1 key");
    await button(page, "Purge").click();
    await confirm(page, "Close");
    await shows(page, "Earlier versions were trimmed or purged");
    assert.equal(await page.getByText("hunter2").count(), 0);
    assert.equal(await history.getVersion("config/db", leaked), undefined);

    await page.goto(`${cluster.url}#/history?tab=policies`);
    await button(page, "Disable history for config/").click();
    await page.getByLabel("Type disable").fill("disable");
    await confirm(page, "Disable");
    await shows(page, "No history is kept");
    assert.equal(await stored("config/db"), '"replaced"');
  });
});

test("a create and a save are undone, with the expiry that the key had", async () => {
  await history.enableHistory("undo/");
  await cluster.visit("#/new?key=undo/a", async (page) => {
    await enter(page, "1");
    await page.getByLabel("Comment").fill("é".repeat(129));
    await shows(page, "has 258 bytes");
    await page.getByLabel("Comment").fill("First draft");
    await button(page, "Create").click();
    await page.getByRole("cell", { name: "First draft" }).waitFor();
    await button(page, "Undo…").click();
    await confirm(page, "Delete");
    assert.equal(await stored("undo/a"), undefined);

    await button(page, /^Restore version/).click();
    await confirm(page, "Restore");
    assert.equal(await stored("undo/a"), "1");

    await kv.put("undo/a", 2, { ttl: 600 });
    await kv.touch("undo/a", null);
    await page.reload();
    await button(page, "Edit").click();
    await enter(page, "3");
    await button(page, "Review and save").click();
    await page.getByLabel("Comment").waitFor();
    await confirm(page, "Save");
    await page.getByRole("button", { name: /^Roll back to version/ }).waitFor();
    assert.equal(await page.getByText("Expiry: TTL").count(), 0);
    await assertAccessible(page);
    await button(page, "Undo…").click();
    await page.getByLabel("Changes of the rollback").waitFor();
    await assertAccessible(page);
    await confirm(page, "Roll back");
    const entry = await kv.get("undo/a");
    assert.deepEqual([entry?.text, entry?.ttl], ["2", undefined]);
    assert.equal(await button(page, "Undo…").count(), 0);
  });
});

test("a rollback keeps a lease, and needs an expiry once the lease has ended", async () => {
  await history.enableHistory("locks/");
  const lease = await kv.grantLease(600);
  await kv.put("locks/a", 1, { lease });
  await kv.put("locks/a", 2, { lease });
  await cluster.visit("#/document?key=locks/a", async (page) => {
    await button(page, /^Roll back to version/).click();
    await confirm(page, "Roll back");
    const entry = await kv.get("locks/a");
    assert.deepEqual([entry?.text, entry?.lease], ["1", lease]);

    await kv.revokeLease(lease);
    await shows(page, "Lease end");
    await page.goto(`${cluster.url}#/history?tab=deleted`);
    await button(page, "Restore locks/a").waitFor();
    await assertAccessible(page);
    await button(page, "Restore locks/a").click();
    await button(page, "Restore").click();
    await shows(page, "Enter 1s to");
    await page.getByLabel("Expires in").fill("1h");
    await confirm(page, "Restore");
    assert.ok(((await kv.get("locks/a"))?.ttl ?? 0) > 3_000);
    await shows(page, "No deleted keys");
  });
});

test("a prefix rollback names unreachable keys, and stops at a change after its preview", async () => {
  const keys = ["orders/changed", "orders/deleted", "orders/new", "orders/trimmed"] as const;
  const [changed, deleted, created, trimmed] = keys;
  await kv.batchPut(new Map([changed, deleted, trimmed].map((key) => [key, 1])));
  await history.enableHistory("orders/", { versions: 3 });
  const time = await timeBetween();
  await kv.delete(deleted);
  for (const key of [changed, created, trimmed, trimmed, trimmed]) {
    await kv.put(key, 2);
  }

  const scenario = async (page: Page): Promise<void> => {
    const preview = async (at: string): Promise<void> => {
      await page.getByLabel("Time to return to").fill(at);
      await button(page, "Preview").click();
    };
    const apply = async (result: string): Promise<void> => {
      await button(page, "Roll back…").click();
      assert.ok(await button(page, "Roll back 3 keys").isDisabled());
      await page.getByLabel("Skip 1 key").check();
      await button(page, "Roll back 3 keys").click();
      await shows(page, result);
      await confirm(page, "Close");
    };

    await preview("2d");
    await shows(page, "FAILED_PRECONDITION");
    await preview(time);
    await shows(page, `does not reach this time for 1 key: ${trimmed}`);
    await shows(page, "1 key to change, 1 key to restore and 1 key to delete");
    await page.locator(".diff-removed code", { hasText: "2" }).waitFor();
    await assertAccessible(page);

    await kv.put(changed, 3);
    await apply("A key changed after the preview");
    assert.deepEqual(await Promise.all(keys.map(stored)), ["3", undefined, "2", "2"]);
    await apply("Rolled back 3 keys.");
    assert.deepEqual(await Promise.all(keys.map(stored)), ["1", "1", undefined, "2"]);
    await shows(page, "There is nothing to roll back");
  };
  await cluster.visit("#/history?tab=rollback&prefix=orders/", scenario, { as: "prefix" });
});

test("a reader of part of a policy sees those changes, newest first, and no actions", async () => {
  await history.enableHistory("teams/");
  await cluster.cli("role", "set", "team-a", "--read", "teams/a/");
  const token = await cluster.addUser("carol", "team-a");
  for (const key of ["teams/a/2", "teams/b/1", "teams/a/1"]) {
    await kv.put(key, 1);
    await timeBetween();
  }
  const time = await timeBetween();
  await kv.delete("teams/a/2");

  const scenario = async (page: Page): Promise<void> => {
    const assertNoActions = async () =>
      assert.deepEqual(
        await button(page, /^(Restore|Roll|Purge|Enable|Change|Disable)/).allInnerTexts(),
        [],
      );

    await showsKeys(page, ["teams/a/2", "teams/a/1", "teams/a/2"]);
    await assertAccessible(page);
    await assertNoActions();
    await page.goto(`${cluster.url}#/history?tab=rollback&prefix=teams/a/&at=${time}`);
    await shows(page, "your role may not write 1 key: teams/a/2");
    await assertNoActions();
    await page.getByLabel("Prefix", { exact: true }).fill("teams/");
    await button(page, "Preview").click();
    await shows(page, "you must be able to read it");

    await link(page, "Policies").click();
    await showsKeys(page, ["teams/"]);
    await assertNoActions();
    await link(page, "Deleted keys").click();
    await showsKeys(page, ["teams/a/2"]);
    await assertNoActions();
    await link(page, "teams/a/2").click();
    await shows(page, "Removed in version");
    await assertNoActions();
  };
  await cluster.visit("#/history", scenario, { token });
});

test("the timeline pages to a binary version, and restores its bytes", async () => {
  await history.enableHistory("files/");
  const data = Uint8Array.of(0, 255, 7);
  const first = await kv.putRaw("files/a", data);
  for (let value = 0; value < 11; value++) {
    await kv.put("files/a", value);
  }

  await cluster.visit("#/document?key=files/a", async (page) => {
    await button(page, "Next").click();
    await button(page, String(first)).click();
    await button(page, `Roll back to version ${first}…`).click();
    await confirm(page, "Roll back");
    await shows(page, `Rollback to ${first}`);
    assert.deepEqual((await kv.get("files/a"))?.raw, data);
  });
});
