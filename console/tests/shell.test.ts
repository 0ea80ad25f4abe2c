// The frame around the pages, on a node without authentication.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import {
  assertAccessible,
  eventually,
  seed,
  startCluster,
  tabTo,
  timeLimit,
} from "./support/index.js";

const FIRST_LOAD_BYTES_MAX = 200_000;

const cluster = await startCluster();
after(() => cluster.stop());
await seed(cluster);

const focused = (page: Page, heading: string) =>
  page.locator("h1:focus", { hasText: heading }).waitFor();

test("the first load is below 200 KB, and does not include the editor", (context) =>
  cluster.visit("", async (page) => {
    await page.getByText("Healthy").waitFor();
    const files = await page.evaluate(() =>
      (performance.getEntries() as PerformanceResourceTiming[])
        .filter(({ transferSize, initiatorType }) => transferSize > 0 && initiatorType !== "fetch")
        .map(({ name, transferSize }) => ({ name, transferSize })),
    );
    const total = files.reduce((sum, { transferSize }) => sum + transferSize, 0);
    context.diagnostic(`the first load transfers ${total} bytes`);
    assert.deepEqual(
      files.map(({ name }) => name).filter((name) => name.endsWith(".js")),
      [`${cluster.url}app.js`],
    );
    assert.ok(total < FIRST_LOAD_BYTES_MAX, JSON.stringify(files));
  }));

test("a page loads after a failed download, and never runs the script of another build", () =>
  cluster.visit("#/nowhere", async (page) => {
    await page.route("**/pages.js", (route) => route.abort(), { times: 1 });
    await page.getByRole("link", { name: "Indexes" }).click();
    await page.getByRole("button", { name: "Retry" }).click();
    await page.getByText("No indexes").waitFor();

    const script = await (await fetch(`${cluster.url}pages.js`)).text();
    const other = { contentType: "text/javascript", body: script.replace(/build_\w+/, "build_0") };
    await page.route("**/pages.js", (route) => route.fulfill(other), { times: 1 });
    await page.reload();
    await page.getByRole("button", { name: "Reload" }).click();
    await page.getByText("No indexes").waitFor();
  }));

test("the skip link, the search and the navigation work by keyboard", () =>
  cluster.visit("#/nowhere", async (page) => {
    await page.getByRole("heading", { name: "Page not found" }).waitFor();
    await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
    await page.locator("main:focus").waitFor();
    await assertAccessible(page);
    await page.keyboard.type("/users/1001\n");
    await focused(page, "users/1001");
    await page.keyboard.type("/users/100\n");
    await page.waitForURL(`${cluster.url}#/keys?prefix=users/100`);
    await focused(page, "users/100…");
    await tabTo(page, "Shards");
    await page.keyboard.press("Enter");
    await focused(page, "Shards");
  }));

test("the heading keeps the focus when a slow page finishes loading", () =>
  cluster.visit("#/nowhere", async (page) => {
    await page.getByRole("heading", { name: "Page not found" }).waitFor();
    const loading = focused(page, "Indexes");
    await page.route("**/pages.js*", (route) => loading.then(() => route.continue()));
    await page.evaluate(() => location.assign("#/indexes"));
    await loading;
    await page.getByRole("button", { name: "New index" }).waitFor();
    await focused(page, "Indexes");
  }));

test("the sidebar becomes a menu at phone width", () =>
  cluster.visit(
    "#/leases",
    async (page) => {
      const menu = page.getByRole("button", { name: "Menu" });
      const link = page.getByRole("link", { name: "Shards" });
      await menu.press("Enter");
      await assertAccessible(page);
      await link.press("Escape");
      await link.waitFor({ state: "hidden" });
      await page.keyboard.press("Enter");
      await link.click();
      await focused(page, "Shards");
      assert.equal(await menu.getAttribute("aria-expanded"), "false");
    },
    { viewport: { width: 320, height: 640 } },
  ));

test("the chosen theme overrides the system's, and survives a reload", () =>
  cluster.visit("#/leases", async (page) => {
    for (const [name, theme] of [
      ["Dark", "dark"],
      ["System", "light"],
    ] as const) {
      await page.getByRole("button", { name: "Theme" }).click();
      await page.getByRole("button", { name }).click();
      await page.locator(`html[data-theme=${theme}]`).waitFor();
      await page.reload();
      await page.locator(`html[data-theme=${theme}]`).waitFor();
    }
  }));

test("declining to discard an edit keeps the text and the history", () =>
  cluster.visit("#/leases", async (page) => {
    await page.getByText("No leases", { exact: true }).waitFor();
    await page.goto(`${cluster.url}#/new`);
    const editor = page.getByRole("textbox", { name: "Document, as JSON" });
    await editor.pressSequentially("1/2");
    const back = () => page.evaluate(() => history.back());
    for (const leave of [() => page.getByRole("link", { name: "Shards" }).click(), back]) {
      await Promise.all([page.waitForEvent("dialog").then((dialog) => dialog.dismiss()), leave()]);
      await eventually(() => page.evaluate(() => location.hash === "#/new"));
      assert.equal(await editor.innerText(), "1/2");
    }
    page.once("dialog", (dialog) => dialog.accept());
    await back();
    await focused(page, "Leases");
  }));

test("a page that fails to render leaves the frame usable", () =>
  cluster.visit("#/nowhere", async (page) => {
    await page.evaluate(() => {
      window.reportError = () => undefined;
      URLSearchParams.prototype.get = () => {
        throw new Error("injected");
      };
    });
    await page.getByRole("link", { name: "Documents" }).click();
    await page.getByText("Error: injected").waitFor();
    await page.goBack();
    await page.getByRole("heading", { name: "Page not found" }).waitFor();
  }));

test("an outage is reported promptly, and the page recovers without a reload", () =>
  cluster.visit("", async (page) => {
    await page.getByText("Healthy").waitFor();
    cluster.site.silent = true;
    try {
      await page.getByText("n1 has not responded since").waitFor({ timeout: timeLimit(5_000) });
      await page.getByRole("link", { name: "Status: Offline" }).waitFor();
      await page.getByRole("link", { name: "Documents" }).first().click();
      await page.getByText("This page retries automatically").first().waitFor();
    } finally {
      cluster.site.silent = false;
    }
    await page.getByText("users/").first().waitFor();
    await page.getByText("has not responded since").waitFor({ state: "detached" });
  }));
