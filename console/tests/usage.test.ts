// Tests the Usage, Activity and Quotas pages.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { GetUsageResponseSchema } from "../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import {
  assertAccessible,
  assertRows,
  click,
  confirm,
  eventually,
  respond,
  startCluster,
  tabTo,
} from "./support/index.js";

const ODD = "<b>it's $x";

const cluster = await startCluster({ auth: true });
after(() => cluster.stop());
for (const key of [
  "orders/a/1",
  "orders/a/2",
  "orders/a/3",
  "orders/a/x/4",
  `orders/${ODD}/1`,
  "orders/top",
  "secret/1",
]) {
  await cluster.kv.putText(key, "1");
}

const hint = (page: Page) => page.locator(".cli-hint code").last().innerText();

test("a user descends through their own folders with the keyboard", () =>
  cluster.visit(
    "#/usage",
    async (page) => {
      await page.getByText("Open one of your folders").waitFor();
      await tabTo(page, "orders/");
      await page.keyboard.press("Enter");
      await assertRows(page, "Folders by size", ["a/ | 46 B", `${ODD}/`, "Keys directly"]);
      assert.equal(await page.locator(":focus").innerText(), "Usage of orders/");

      await tabTo(page, `${ODD}/`);
      await page.keyboard.press("Enter");
      await assertRows(page, "Folders by size", ["Keys directly in this folder | 20 B"]);
      assert.match(await cluster.shell(await hint(page)), /\b20\b/);

      await page.reload();
      await page.getByLabel("Breadcrumbs").getByText("orders/").click();
      await page.getByLabel("Browse orders/a/").click();
      await page.getByText("3 documents").waitFor();
    },
    { as: "prefix" },
  ));

test("estimates and unlisted folders are marked", () =>
  cluster.visit("#/quotas", async (page) => {
    await respond(page, "GetUsage", GetUsageResponseSchema, {
      total: { keys: 10_000n, bytes: 10n << 20n, estimated: true },
      folders: [
        { prefix: "large/", keys: 7_000n, bytes: 7n << 20n, estimated: true },
        { prefix: "small/", keys: 2_000n, bytes: 2n << 20n },
      ],
      other: { keys: 1_000n, bytes: 1n << 20n, estimated: true },
    });
    await page.getByRole("link", { name: "Usage" }).click();
    await assertRows(page, "Folders by size", [
      "large/ | about 7.0 MiB | 70.0% | about 7,000",
      "small/ | 2.0 MiB | 20.0% | 2,000",
      "Everything else | about 1.0 MiB",
    ]);
    await assertAccessible(page);
  }));

test("only a reader sees the name of a busy key", async () => {
  for (const [as, name] of [
    ["admin", "secret/1"],
    ["observer", "Hidden: no read permission"],
  ] as const) {
    await cluster.visit(
      "#/activity",
      async (page) => {
        await eventually(async () => {
          await Promise.all(Array.from({ length: 20 }, () => cluster.kv.get("secret/1")));
          return page.getByLabel("Busiest keys").getByText(name).first().isVisible();
        });
        await page.getByLabel("Busiest users").getByText("grace").waitFor();
        assert.equal((await page.content()).includes("secret/"), as === "admin");
        await assertAccessible(page);
      },
      { as },
    );
  }
});

test("an administrator sets, overrides and deletes quotas, which a user can only see", () =>
  cluster.visit("#/quotas", async (page) => {
    await click(page, "New quota");
    await page.getByLabel("Key pattern").fill("orders/*");
    await page.getByText("End the pattern with /").waitFor();
    await page.getByLabel("Key pattern").fill("orders/*/");
    await page.getByLabel("Maximum keys").fill("4");
    await page.getByLabel("Maximum size").fill("100");
    assert.ok(await page.getByRole("button", { name: "Set quota" }).isDisabled());
    await page.getByLabel("Maximum size").fill("100MB");
    await assertAccessible(page);

    // The form and the CLI must agree on the unit.
    await cluster.shell(
      "kvstore quota set --pattern 'orders/*/' --max-bytes 100MB --max-keys 4 -y",
    );
    const expected = await cluster.cli("quota", "list");
    await cluster.shell(`${await hint(page)} --yes`);
    assert.equal(await cluster.cli("quota", "list"), expected);
    await confirm(page, "Set quota");
    assert.equal(await cluster.cli("quota", "list"), expected);
    await assertRows(page, "Tenants", ["orders/a/ Full | 100%", `orders/${ODD}/ | 25%`]);
    await assertAccessible(page);

    await click(page, "Set limits for orders/a/");
    await page.getByLabel("Maximum keys").fill("5");
    await confirm(page, "Set quota");
    await assertRows(page, "Quotas", ["orders/*/ | Each match", "orders/a/ | The prefix"]);

    await cluster.visit(
      "#/quotas",
      async (own) => {
        await own.getByLabel("Tenant starts with").fill("orders/a");
        await click(own, "Search");
        await assertRows(own, "Tenants", ["orders/a/ Filling | 80%"]);
        assert.equal(await own.getByRole("button", { name: /quota|limits/ }).count(), 0);
      },
      { as: "prefix" },
    );

    for (const name of ["orders/a/", "orders/*/"]) {
      await click(page, `Delete the quota for ${name}`);
      await confirm(page, "Delete");
    }
    await page.getByText("No quotas").waitFor();
  }));
