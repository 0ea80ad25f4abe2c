// A cluster in etcd mode: UTF-8 keys, text values, histories, leases, roles and undo.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { request } from "node:https";
import { json } from "node:stream/consumers";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { address } from "../src/route.js";
import { assertAccessible, eventually, startCluster } from "./support/index.js";

const cluster = await startCluster({
  auth: true,
  backups: true,
  settings: { "kvstore.etcd.enabled": true, "kvstore.etcd.port": 0 },
});
after(() => cluster.stop());

const { nodes } = await cluster.maintenance.getClusterHealth({});
const etcdUrl = nodes[0]?.etcdUrl ?? "";
const ca = await readFile(`${cluster.directory}/security/admin/ca.crt`);

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const base64 = (text: string) => Buffer.from(text).toString("base64");
const pageOf = (key: string) => address("document", { key: Buffer.from(key).toString("latin1") });

/** Calls the JSON gateway of the etcd port. */
async function etcd(method: string, body: object) {
  const headers = { authorization: cluster.tokens.admin };
  const call = request(`${etcdUrl}/v3/${method}`, { method: "POST", ca, headers, agent: false });
  const [response] = await once(call.end(JSON.stringify(body)), "response");
  assert.equal(response.statusCode, 200);
  return (await json(response)) as {
    header: { revision: string };
    kvs?: { value?: string; lease?: string }[];
  };
}

/** Returns the revision of the put. */
async function put(key: string, value: string, lease = "0") {
  return (await etcd("kv/put", { key: base64(key), value: base64(value), lease })).header.revision;
}

async function get(key: string) {
  const record = (await etcd("kv/range", { key: base64(key) })).kvs?.[0];
  return record && { ...record, value: Buffer.from(record.value ?? "", "base64").toString() };
}

async function save(page: Page) {
  await button(page, "Review and save").click();
  await button(page, "Save").click();
}

const saved = (page: Page) => page.getByRole("link", { name: "Duplicate" }).waitFor();
const runHint = async (page: Page, flags = "") =>
  cluster.shell(`${await page.locator(".cli-hint code").last().innerText()} ${flags}`);

test("the overview shows the mode, the address and the current revision", () =>
  cluster.visit("", async (page) => {
    await page.getByText("This cluster is in etcd mode.").waitFor();
    await page.getByText(etcdUrl).waitFor();
    await page.getByText(`The store is at revision ${await put("answer", "41")}.`).waitFor();
    await assertAccessible(page);
  }));

test("a UTF-8 key is found, and its text is edited without changing other bytes", () =>
  cluster.visit("#/keys", async (page) => {
    const text = "\ufeffsehr groß\r\n\tzwei \n  drei";
    await put("maße/größe", text);
    await page.getByLabel("Find a document by key prefix").fill("maße/");
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: "maße/" }).waitFor();
    await page.getByLabel("Search keys").fill("grö");
    await page.keyboard.press("Enter");
    await page.getByText("--prefix 'maße/grö'").waitFor();
    await page.getByRole("cell", { name: "sehr groß" }).waitFor();
    await page.getByRole("link", { name: "größe" }).click();
    await page.getByRole("heading", { name: "maße/größe" }).waitFor();
    assert.equal(await runHint(page), text);

    await button(page, "Edit").click();
    await page.getByLabel("Value, as text").press("Control+End");
    assert.equal(await page.getByLabel("Expiry").count(), 0);
    await page.keyboard.type(' ("ü\nvier');
    await assertAccessible(page);
    await save(page);
    await saved(page);
    assert.equal((await get("maße/größe"))?.value, `${text} ("ü\r\nvier`);
  }));

test("concurrent edits of a text are merged", async () => {
  await put("merged", "a\nb\nc");
  await cluster.visit(pageOf("merged"), async (page) => {
    await button(page, "Edit").click();
    await page.getByLabel("Value, as text").pressSequentially("1");
    await put("merged", "a\nb\nd");
    await save(page);
    await button(page, "Merge into your text").click();
    await save(page);
    await saved(page);
  });
  assert.equal((await get("merged"))?.value, "1a\nb\nd");
});

test("a new value that is valid JSON becomes a document, which can become text", () =>
  cluster.visit("#/new", async (page) => {
    await page.getByLabel("Key", { exact: true }).pressSequentially("日本\\x00");
    await page.getByLabel("Value, as text").fill('{"a":1}');
    await button(page, "Create").click();
    await page.getByRole("heading", { name: "日本\\x00" }).waitFor();
    assert.equal(await cluster.cli("etcd", "count", "日本", "--where=a=1"), "1");

    await button(page, "Edit").click();
    await page.getByLabel("Document, as JSON").waitFor();
    await page.getByLabel("Plain text").check();
    await page.getByLabel("Value, as text").press("Control+End");
    await page.keyboard.type("!");
    await save(page);
    await saved(page);
    assert.equal((await get("日本\0"))?.value, '{"a":1}!');
  }));

test("a tenant pages through the history of a deleted key, until it is compacted", async () => {
  const key = "orders/tür";
  const revisions: string[] = [];
  for (let number = 0; number < 12; number++) {
    revisions.push(await put(key, `colour: red\nwidth: ${number}\n`));
  }
  await etcd("kv/deleterange", { key: base64(key) });

  await cluster.visit(
    pageOf(key),
    async (page) => {
      await page.getByLabel("Deleted at revision").getByText("width: 11").waitFor();
      await button(page, "Next").click();
      await button(page, revisions[1] ?? "").click();
      await page.locator(".diff-removed", { hasText: "width: 0" }).waitFor();
      assert.deepEqual(await page.locator(".diff-added code").allInnerTexts(), ["width: 1"]);
      await assertAccessible(page);

      await etcd("kv/compaction", { revision: revisions[2] });
      await page.reload();
      await page.getByText(`compacted before ${revisions[2]}`).waitFor();
      await page.getByText("The previous value is compacted.").waitFor();
      await page.getByText("width: 2").waitFor();

      await page.getByRole("link", { name: "History" }).click();
      await page.getByText("etcd mode keeps revisions instead").waitFor();
    },
    { as: "prefix" },
  );
});

test("a lease has etcdctl's id, and a binary key can only be detached from it", () =>
  cluster.visit("#/leases", async (page) => {
    const id = "-00000000000001a";
    await etcd("lease/grant", { ID: "-26", TTL: 600 });
    await put("schlüssel", "\0", "-26");
    await page.getByRole("link", { name: id }).waitFor();
    await page.getByLabel("Lock key or lease id").fill(id);
    await button(page, "Find").click();
    await page.getByText("kvstore etcd lease show").waitFor();
    assert.match(await runHint(page), /schlüssel/);

    await page.getByRole("link", { name: "schlüssel" }).click();
    await page.getByText(`Expires with lease ${id}`).waitFor();
    await button(page, "Change expiry").click();
    await page.getByLabel("Expiry").selectOption("never");
    assert.equal(await page.getByRole("option", { name: "Set a TTL" }).count(), 0);
    await save(page);
    await saved(page);
    assert.equal(await button(page, "Change expiry").count(), 0);
    const record = await get("schlüssel");
    assert.deepEqual([record?.value, record?.lease], ["\0", undefined]);
  }));

test("a role's UTF-8 prefix covers etcd's keys", async () => {
  await cluster.visit("#/access?tab=roles", async (page) => {
    await button(page, "New role").click();
    await page.getByRole("dialog").getByLabel("Name").fill("zurich");
    await page.getByLabel("Read prefix 1").fill("/zürich/");
    await page.keyboard.press("Enter");
    await page.getByRole("cell", { name: "/zürich/" }).waitFor();
  });

  await put("/zürich/see", "blau");
  const token = await cluster.addUser("heidi", "zurich");
  await cluster.visit(
    pageOf("/zürich/see"),
    (page) => page.getByLabel("Created at revision").getByText("blau").waitFor(),
    { token },
  );
});

test("the undo command restores a deleted UTF-8 prefix, and no other key", async () => {
  await put("größe/1", "eins");
  await put("größer", "zwei");
  await cluster.cli("backup", "schedule", "--every=1d", "--continuous=1h", "--point-every=1s");
  await eventually(
    async () => (await cluster.maintenance.getContinuousBackup({})).windows.length > 0,
  );
  await etcd("kv/deleterange", { key: base64("größe/"), range_end: base64("größe0") });
  await etcd("kv/deleterange", { key: base64("größer") });

  await cluster.visit("#/events?kind=range_delete", async (page) => {
    await page.getByText('prefix "größe/"').waitFor();
    await page.getByRole("button", { name: "Undo" }).click();
    const command = await page.getByText("kvstore backup restore").innerText();
    assert.match(await cluster.shell(command), /"größe\/1"/);
    await cluster.shell(command.replace("--dry-run", ""));
  });
  assert.equal((await get("größe/1"))?.value, "eins");
  assert.equal(await get("größer"), undefined);
});

test("usage and quotas show and accept UTF-8 prefixes", () =>
  cluster.visit("#/quotas", async (page) => {
    await put("/städte/köln/1", "x");
    await button(page, "New quota").click();
    await page.getByLabel("Key pattern").fill("/städte/*/");
    await page.getByLabel("Maximum keys").fill("1");
    await runHint(page, "--yes");
    await button(page, "Set quota").click();
    await page.getByText("Limits changed").waitFor();
    await page.getByText("1 tenant is full: /städte/köln/").waitFor();

    await page.getByRole("link", { name: "/städte/köln/" }).click();
    await page.getByRole("heading", { name: "Usage of /städte/köln/" }).waitFor();
    await page.getByText("Keys directly in this folder").waitFor();
    assert.match(await runHint(page), /\b1\b/);
  }));
