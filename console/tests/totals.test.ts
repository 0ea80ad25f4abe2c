// Tests an order list: totals, times, `contains-any`, pattern indexes and the plan's advice.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { AggregateResponseSchema } from "../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import {
  assertAccessible,
  assertRows,
  click,
  confirm,
  eventually,
  MARKUP,
  respond,
  startCluster,
} from "./support/index.js";

const FOLDER = "tenants/acme/orders/";
const LIST = `#/keys?prefix=${FOLDER}`;
/** The order of the times is the reverse of the order of their text. */
const ORDERS = [
  '{"status":"paid","total":9007199254740993.1,"tags":["gift","rush"],"placed":"2026-01-01T12:00:00+09:00"}',
  '{"status":"paid","total":0.2,"tags":["bulk"],"placed":"2026-01-01T08:00:00Z"}',
  `{"status":${JSON.stringify(MARKUP)},"total":"free","tags":["rush"],"placed":"2026-01-01T04:00:00-08:00"}`,
  '{"total":5}',
];

const cluster = await startCluster({ auth: true });
after(() => cluster.stop());
for (const [id, text] of ORDERS.entries()) {
  await cluster.kv.putText(FOLDER + id, text);
  await cluster.kv.putText(`tenants/other/orders/${id}`, text);
}

async function assertOrders(page: Page, ids: string[]): Promise<void> {
  const links = page.locator('tbody a[href^="#/document"]');
  await eventually(async () => assert.deepEqual(await links.allInnerTexts(), ids));
}

async function compareAsTime(page: Page, field: string): Promise<void> {
  await click(page, "Options");
  await page.getByRole("group", { name: "Compare as time" }).getByLabel(field).check();
  await page.keyboard.press("Escape");
}

test("grouped totals are exact, report skipped values and follow the filter", () =>
  cluster.visit(LIST, async (page) => {
    await click(page, "Totals");
    await page.getByLabel("Fields to total").fill("total");
    await page.getByLabel("Group by").fill("status");
    await click(page, "Compute");
    await assertRows(page, "Totals", [
      "Missing | 1 | total | 5 | 5 | 5 | 5 | 0",
      `${JSON.stringify(MARKUP)} | 1 | total | 0 | – | – | – | 1`,
      '"paid" | 2 | total | 9007199254740993.3 | 0.2 | 9007199254740993.1 | 4503599627370496.65 | 0',
    ]);
    const command = page.locator(".totals .cli-hint code");
    assert.match(await cluster.shell(await command.innerText()), /9007199254740993\.3/);
    await assertAccessible(page);

    await page.goto(`${cluster.url}${LIST}&where=status=paid&sum=total%0Aplaced`);
    await compareAsTime(page, "placed");
    await page.reload();
    await assertRows(page, "Totals", [
      "2 | total",
      'placed | – | "2026-01-01T12:00:00+09:00" | "2026-01-01T08:00:00Z"',
    ]);
    await assertOrders(page, ["0", "1"]);
    assert.match(await cluster.shell(await command.innerText()), /12:00:00\+09:00/);
    await assertAccessible(page);
  }));

test("totals follow page tokens, and can be stopped", () =>
  cluster.visit(LIST, async (page) => {
    await respond(page, "Aggregate", AggregateResponseSchema, {
      nextPageToken: "more",
      plan: { rowsExamined: 7n },
    });
    // The second request gets no response.
    await page.route("**/Aggregate", (route) =>
      route.request().postData()?.includes("more") ? undefined : route.fallback(),
    );
    await click(page, "Totals");
    await page.getByText("Computing: 7 documents examined").waitFor();

    const aborted = page.waitForEvent(
      "requestfailed",
      (request) => request.postData()?.includes("more") === true,
    );
    await click(page, "Stop computing");
    await aborted;
    await page.getByText("Stopped without a result").waitFor();

    await page.unrouteAll();
    await click(page, "Compute again");
    await page.locator(".totals").getByText("4 documents", { exact: true }).waitFor();
  }));

test("totals need the permission to read the whole folder", () =>
  cluster.visit(
    "#/keys?sum=total",
    (page) => page.getByText("Totals need the permission").waitFor(),
    { as: "prefix" },
  ));

test("a contains-any filter uses the index that its plan advised", () =>
  cluster.visit(LIST, async (page) => {
    await click(page, "Filter by field");
    await page.getByLabel("Field", { exact: true }).fill("tags");
    await page.getByLabel("Operator").selectOption("contains-any");
    await page.getByLabel("Value").fill("gift, rush");
    await click(page, "Apply filter");
    await assertOrders(page, ["0", "2"]);
    const output = await cluster.shell(await page.locator(".cli-hint code").innerText());
    assert.deepEqual(output.match(/orders\/\d/g), ["orders/0", "orders/2"]);

    await page.getByText("An index would avoid this scan").click();
    await page.getByText("--pattern 'tenants/*/orders/'").waitFor();
    await assertAccessible(page);
    await click(page, "Create this index");
    await page.getByText("Used index").waitFor();
    await assertOrders(page, ["0", "2"]);
  }));

test("the form warns about a wildcard in a prefix, and a pattern index sorts times", () =>
  cluster.visit("#/indexes", async (page) => {
    const fill = async (name: string): Promise<void> => {
      await click(page, "New index");
      await page.getByLabel("Name").fill(name);
      await page.getByLabel("Key prefix", { exact: true }).fill("tenants/*/orders/");
      await page.getByLabel("Fields").fill("-time(placed)");
      await page.getByText("* matches only an asterisk").waitFor();
    };
    await fill("mistake");
    await confirm(page, "Create index");
    await page.locator("main > .notice", { hasText: "pattern" }).waitFor();

    await fill("newest");
    await click(page, "Pattern");
    await assertAccessible(page);
    await confirm(page, "Create index");
    await page
      .getByRole("row", { name: /newest tenants\/\*\/orders\/ Pattern.*-time\(placed\) Ready/ })
      .waitFor();

    await page.goto(`${cluster.url}${LIST}&sort=placed&order=desc&time=placed`);
    await assertOrders(page, ["2", "1", "0", "3"]);
    await page.getByText("Used index newest").waitFor();
  }));

test("totals work while the table is sorted by a chosen index", async () => {
  await cluster.shell(`kvstore index create by-total --prefix ${FOLDER} --fields total`);
  await cluster.visit(`${LIST}&sort=total&index=by-total&totals=yes`, async (page) => {
    await page.getByText("Used index by-total").waitFor();
    await page.locator(".totals").getByText("4 documents", { exact: true }).waitFor();
    assert.doesNotMatch(await page.locator(".totals .cli-hint code").innerText(), /--index/);
  });
});

test("live mode and delete compare times as the table does", () =>
  cluster.visit(`${LIST}&live=yes&where=placed>"2026-01-01T10:00:00Z"`, async (page) => {
    await assertOrders(page, ["2"]);
    await cluster.kv.putText(`${FOLDER}4`, '{"placed":"2026-01-01T05:00:00-08:00"}');
    await assertOrders(page, ["2", "4"]);
    await compareAsTime(page, "placed");
    await assertOrders(page, ["2", "4"]);

    await click(page, "Delete…");
    await page.getByText(", comparing times in placed").waitFor();
    await click(page, "Delete 2 keys");
    await eventually(async () => (await cluster.kv.get(`${FOLDER}2`)) === undefined);
    assert.ok(await cluster.kv.get(`${FOLDER}0`));
  }));
