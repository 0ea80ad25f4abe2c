// The charts and the list of slow calls, on a standalone node.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { create } from "@bufbuild/protobuf";
import type { Locator, Page } from "playwright-core";

import {
  GetMetricsHistoryResponseSchema,
  ListClusterSlowResponseSchema,
} from "../gen/kvstore/admin/v1/admin_pb.js";
import { historyOf, stub } from "./support/history.js";
import {
  assertAccessible,
  eventually,
  MARKUP,
  startCluster,
  startLoad,
  tabTo,
} from "./support/index.js";

const cluster = await startCluster();
after(() => cluster.stop());

function chart(page: Page, name: string): Locator {
  return page.locator(".chart", { has: page.getByRole("heading", { name, exact: true }) });
}

/** Counts the separate horizontal stretches that a chart draws in the first series colour. */
function stretches(card: Locator): Promise<number> {
  return card.locator("canvas").evaluate((canvas: HTMLCanvasElement) => {
    const colour = Number.parseInt(
      getComputedStyle(canvas).getPropertyValue("--series-1").trim().slice(1),
      16,
    );
    const { data } = (canvas.getContext("2d") as CanvasRenderingContext2D).getImageData(
      0,
      0,
      canvas.width,
      canvas.height,
    );
    const columns = new Set<number>();
    for (let offset = 0; offset < data.length; offset += 4) {
      const matches = [16, 8, 0].every(
        (shift, channel) => Math.abs((data[offset + channel] ?? 0) - ((colour >> shift) & 255)) < 6,
      );
      if (matches && (data[offset + 3] ?? 0) > 127) {
        columns.add((offset / 4) % canvas.width);
      }
    }
    return [...columns].filter((x) => !columns.has(x - 1)).length;
  });
}

test("the charts show real load, and the range is in the URL", (context) => {
  context.after(startLoad(cluster, 20));
  return cluster.visit("#/metrics", async (page) => {
    await page.getByRole("button", { name: /^Writes [\d.]*[1-9]/ }).waitFor();
    await page.getByRole("button", { name: /^p99 [\d.,]+ m?s/ }).waitFor();
    await page.getByText("One point every 4 s").waitFor();
    await page.getByRole("button", { name: "1 hour" }).click();
    await page.getByText(/One point every \d\d s. No data before/).waitFor();
    assert.match(page.url(), /range=1h/);
  });
});

test("gaps and isolated points are drawn, also after a theme change and a resize", () =>
  cluster.visit("#/metrics", async (page) => {
    const errors = (index: number) => (index < 20 || index === 35 || index > 50 ? 7 : NaN);
    await stub(page, GetMetricsHistoryResponseSchema, historyOf([{ errors }]));
    const card = chart(page, "Errors per second");
    const drawn = () => eventually(async () => assert.equal(await stretches(card), 3));
    await drawn();
    // A successful poll would redraw the chart too.
    await page.route("**/GetMetricsHistory", (route) => route.abort());
    await page.emulateMedia({ colorScheme: "dark" });
    await page.locator("html[data-theme=dark]").waitFor();
    await drawn();
    await page.setViewportSize({ width: 320, height: 800 });
    await eventually(() => card.locator("canvas").evaluate(({ clientWidth }) => clientWidth < 320));
    await drawn();
  }));

test("the keyboard and the mouse move one cursor through all charts", () =>
  cluster.visit("#/metrics", async (page) => {
    await stub(page, GetMetricsHistoryResponseSchema, historyOf([{ errors: (index) => index }]));
    const legend = (name: string) => page.getByRole("button", { name, exact: true }).waitFor();
    await legend("Errors 74");
    await tabTo(page, "Requests per second");
    for (const key of ["Home", "PageUp", "ArrowRight"]) {
      await page.keyboard.press(key);
    }
    await legend("Errors 11");
    assert.match(
      (await page.locator(":focus").getAttribute("aria-valuetext")) ?? "",
      /:44Z: Reads 300, Writes 100$/,
    );
    await chart(page, "Errors per second").locator(".u-cursor-x:not(.u-off)").waitFor();
    await page.keyboard.press("Escape");
    await legend("Errors 74");
    await chart(page, "Latency").locator(".u-over").hover({ force: true });
    await legend("Errors 37");
    await page.getByRole("button", { name: "Errors per second as a table" }).click();
    await page.getByRole("row", { name: "Errors 74 0 37 74" }).waitFor();
    await assertAccessible(page);
  }));

test("with 50 nodes, the legend names the worst and the table lists all", () =>
  cluster.visit("#/metrics?view=nodes", async (page) => {
    const profiles = Array.from({ length: 50 }, (_, index) =>
      index === 41 ? { p99Seconds: 0.5 } : {},
    );
    await stub(page, GetMetricsHistoryResponseSchema, historyOf(profiles, ["n7"]));
    await page.getByText("n7 is missing from these charts").waitFor();
    const card = chart(page, "p99 latency");
    await card.getByText("45 more in grey").waitFor();
    await card.getByRole("button", { name: "n42 500 ms" }).click();
    await eventually(async () => (await stretches(card)) === 0);
    await card.getByRole("button", { name: "as a table" }).click();
    assert.equal(await card.getByRole("rowheader").count(), 50);
  }));

test("slow calls fit 1280 px with the longest names, and link to their keys", () =>
  cluster.visit("#/slow", async (page) => {
    const stages = { queueSeconds: 0.01, logSeconds: 0.09, majoritySeconds: 0.8 };
    const long = "W".repeat(120);
    const nodes = [
      {
        node: "n1",
        calls: [
          { op: "get", key: MARKUP, seconds: 0.1 },
          { op: "scan", key: "users/" },
        ],
      },
      {
        node: "w".repeat(64),
        calls: [
          {
            op: "batch_put",
            key: `${long}…`,
            moreKeys: 9_999,
            seconds: 1,
            stages,
            reason: "DEADLINE_EXCEEDED",
          },
        ],
      },
    ];
    await stub(
      page,
      ListClusterSlowResponseSchema,
      create(ListClusterSlowResponseSchema, { nodes }),
    );
    const table = page.getByRole("group", { name: "Slowest calls" });
    await table.locator("tbody tr:first-child summary", { hasText: "Majority 800 ms" }).click();
    await table.getByText("Other 100 ms").waitFor();
    assert.ok(await table.evaluate((box) => box.scrollWidth <= box.clientWidth));
    const target = (name: string) =>
      table.getByRole("link", { name, exact: true }).getAttribute("href");
    assert.equal(await target(`${long}…`), `#/keys?prefix=${long}`);
    assert.equal(await target("users/"), "#/keys?prefix=users/");
    assert.equal(await target(MARKUP), `#/document?${new URLSearchParams({ key: MARKUP })}`);
    await assertAccessible(page);
  }));
