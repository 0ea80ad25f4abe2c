// The page for leases and locks.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { assertAccessible, eventually, MARKUP, startCluster, tabTo } from "./support/index.js";

const cluster = await startCluster({ auth: true });
after(() => cluster.stop());
const { kv } = cluster;

test("a lock shows its holder and token, and revoking names the keys", () =>
  cluster.visit("#/leases", async (page) => {
    await page.getByText("No leases", { exact: true }).waitFor();
    const lease = await kv.grantLease(3_000);
    const token = await kv.put("locks/migrate", MARKUP, { lease });
    const long = `service/${MARKUP}${"x".repeat(1_000)}`;
    await kv.put(long, 1, { lease });
    await page.reload();
    const row = page.getByRole("row").filter({ hasText: "locks/migrate" });
    await row.getByText(String(token), { exact: true }).waitFor();
    assert.match(await row.innerText(), /grace.*\+1.*<img/s);
    const left = await row.getByRole("timer").innerText();
    await eventually(async () => (await row.getByRole("timer").innerText()) !== left);
    await assertAccessible(page);

    await page.getByLabel("Lock key or lease id").fill("locks/migrate");
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: "Attached keys" }).waitFor();
    await tabTo(page, "Revoke…");
    await page.keyboard.press("Enter");
    const keys = page.getByLabel("Keys to delete").getByRole("listitem");
    await keys.first().waitFor();
    assert.deepEqual(await keys.allTextContents(), ["locks/migrate", long]);
    await assertAccessible(page);
    await tabTo(page, "Revoke");
    await page.keyboard.press("Enter");
    await page.getByText("No such lease").waitFor();
    assert.equal(await kv.count(), 0);
  }));

test("administrators page through all leases, and other users see their own", async () => {
  const others = await Promise.all(Array.from({ length: 22 }, () => kv.grantLease(3_000)));
  const own = await kv.grantLease(3_000, {
    headers: { authorization: `Bearer ${cluster.tokens.prefix}` },
  });
  await kv.put("orders/lock", 1, { lease: own });
  await kv.put("secret", 1, { lease: own });
  await cluster.visit("#/leases", async (page) => {
    for (const [name, rows] of [
      ["Next", 3],
      ["Previous", 20],
    ] as const) {
      await page.getByRole("button", { name }).click();
      await eventually(async () => (await page.getByRole("timer").count()) === rows);
    }
  });
  await cluster.visit(
    "#/leases",
    async (page) => {
      await page.getByRole("link", { name: "orders/lock" }).waitFor();
      await page.getByRole("button", { name: "Revoke lease" }).click();
      await page.getByText("1 key, plus any attached keys that your role cannot read").waitFor();
      await page.getByRole("button", { name: "Revoke", exact: true }).click();
      await page.getByText("No leases", { exact: true }).waitFor();
    },
    { as: "prefix" },
  );
  await cluster.visit(
    `#/leases?id=${others[0]}`,
    (page) => page.getByText("This lease belongs to another user").waitFor(),
    { as: "prefix", allowDenied: true },
  );
});
