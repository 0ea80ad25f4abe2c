// A cluster in etcd mode: the overview, and browsing and editing keys that an etcd client wrote.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { assertAccessible, startCluster } from "./support/index.js";

const cluster = await startCluster({
  settings: { "kvstore.etcd.enabled": true, "kvstore.etcd.port": 0 },
});
after(() => cluster.stop());

const { nodes } = await cluster.maintenance.getClusterHealth({});
const etcdUrl = nodes[0]?.etcdUrl ?? "";

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });

/** Calls the JSON gateway of the etcd port. */
async function etcd(method: string, request: object) {
  const body = JSON.stringify(request);
  const response = await fetch(`${etcdUrl}/v3/kv/${method}`, { method: "POST", body });
  assert.equal(response.status, 200);
  return (await response.json()) as { kvs: { value: string; version: string }[] };
}

async function edit(page: Page, text: string) {
  await button(page, "Edit").click();
  await page.getByLabel("Document, as JSON").press("Control+a");
  await page.keyboard.insertText(text);
}

async function save(page: Page) {
  await button(page, "Review and save").click();
  await button(page, "Save").click();
}

test("the overview shows the mode and the address", () =>
  cluster.visit("", async (page) => {
    await page.getByText("This cluster is in etcd mode.").waitFor();
    await page.getByText(etcdUrl).waitFor();
    await assertAccessible(page);
  }));

test("a key of an etcd client is listed and edited, but cannot get a TTL", async () => {
  const key = btoa("answer");
  await etcd("put", { key, value: btoa("41") });

  await cluster.visit("#/keys", async (page) => {
    await page.getByRole("link", { name: "answer" }).first().click();
    await edit(page, "42");
    await save(page);
    await page.getByText("Saved as version 3").waitFor();

    await edit(page, "43");
    await page.getByLabel("Expiry").selectOption("after");
    await page.getByLabel("Expires in").fill("10m");
    await save(page);
    await page
      .getByText(/etcd mode.*lease/)
      .first()
      .waitFor();
  });

  const [stored] = (await etcd("range", { key })).kvs;
  assert.deepEqual([stored?.value, stored?.version], [btoa("42"), "2"]);
});
