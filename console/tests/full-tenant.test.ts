// An operator finds the largest tenant and limits it. CI runs this file on every commit.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { assertRows, click, confirm, eventually, startCluster } from "./support/index.js";

const cluster = await startCluster();
after(() => cluster.stop());
const { kv } = cluster;

test("a quota stops the largest tenant, whose save succeeds after a delete", async () => {
  for (const key of ["t/a/1", "t/b/1", "t/b/2"]) {
    await kv.putText(key, "12345");
  }

  await cluster.visit("#/usage", async (page) => {
    await page.getByRole("link", { name: "t/", exact: true }).press("Enter");
    await assertRows(page, "Folders by size", ["b/ | 20 B | 66.7% | 2", "a/ | 10 B | 33.3% | 1"]);

    await page.getByRole("link", { name: "Quotas" }).click();
    await click(page, "New quota");
    await page.getByLabel("Key pattern").fill("t/*/");
    await page.getByLabel("Maximum keys").fill("2");
    await confirm(page, "Set quota");
    await page.getByText("Ready", { exact: true }).waitFor();
    await page.getByText("1 tenant is full: t/b/").waitFor();
    await assertRows(page, "Tenants", ["t/b/ Full | 100%", "t/a/ | 50%"]);

    await page.goto(`${cluster.url}#/new?key=t/b/3`);
    await page.getByLabel("Document, as JSON").press("Control+a");
    await page.keyboard.insertText("42");
    await click(page, "Create");
    await page.getByText("t/b/ has reached its quota of 2 keys").waitFor();

    // Writes resume shortly after a delete, so wait for one before the editor tries again.
    await kv.delete("t/b/1");
    await kv.delete("t/b/2");
    await eventually(() => kv.putText("t/b/1", "0"));
    await click(page, "Create");
    await eventually(async () => assert.equal((await kv.get("t/b/3"))?.text, "42"));
  });
});
