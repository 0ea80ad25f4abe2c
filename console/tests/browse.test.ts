// Tests the data browser in Chromium.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { median } from "../src/metrics/series.js";
import {
  assertAccessible,
  type Cluster,
  eventually,
  MARKUP,
  PRECISE,
  seed,
  startCluster,
  tabTo,
  timeLimit,
} from "./support/index.js";

const cluster = await startCluster({ auth: true });
after(() => cluster.stop());
await seed(cluster);
const { kv } = cluster;

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const folder = (page: Page, prefix: string) => page.locator(`[role=treeitem][title="${prefix}"]`);
const keyLinks = (page: Page) => page.locator("tbody th a");
const keyLink = (page: Page, key: string) => page.locator(`tbody a[title="${key}"]`);

function shows(page: Page, keys: string[]): Promise<void> {
  return eventually(
    async () => assert.deepEqual(await keyLinks(page).allTextContents(), keys),
    30_000,
  );
}

async function put(key: string, body: string): Promise<void> {
  const response = await cluster.fetch(`/api/v1/json/${encodeURIComponent(key)}`, {
    method: "PUT",
    body,
  });
  assert.ok(response.ok, await response.text());
}

function numbered(from: number, length: number): string[] {
  return Array.from({ length }, (_, n) => String(from + n).padStart(7, "0"));
}

async function fill(target: Cluster, prefix: string, total: number): Promise<void> {
  for (let from = 0; from < total; from += 10_000) {
    const entries = numbered(from, Math.min(10_000, total - from)).map(
      (name) => `"${prefix}${name}":"1"`,
    );
    const response = await target.fetch("/api/v1/kv/batch", {
      method: "POST",
      body: `{${entries}}`,
    });
    assert.ok(response.ok, await response.text());
  }
}

async function search(page: Page, mode: string, text: string): Promise<void> {
  await page.getByLabel("Search mode").selectOption(mode);
  await page.getByLabel("Search keys", { exact: true }).fill(text);
  await page.keyboard.press("Enter");
}

test("the tree lists folders behind other keys, and works by keyboard", () =>
  cluster.visit("#/keys", async (page) => {
    await folder(page, "users/").getByText("40").waitFor();
    await page.getByLabel("Delimiter").focus();
    for (const key of ["Tab", "o", "ArrowRight"]) {
      await page.keyboard.press(key);
    }
    await folder(page, "orders/2026/").getByText("80").waitFor();
    await page.keyboard.press("ArrowDown");
    await page.keyboard.press("Enter");
    await keyLink(page, "orders/2025/5001").waitFor();
    await page.keyboard.press("Home");
    await page.keyboard.press("Tab");
    assert.equal(await page.locator(":focus").getAttribute("aria-label"), "Search mode");
    await tabTo(page, "5001");
    await page.keyboard.press("Enter");
    await page.getByRole("link", { name: "Back to the list" }).waitFor();
    await page.reload();
    await page.getByRole("heading", { name: "5001" }).waitFor();
    await page.goBack();
    await page.getByRole("heading", { name: "orders/2025/", exact: true }).waitFor();
  }));

test("a delimiter is suggested, remembered and replaced", () =>
  cluster.visit("#/keys", async (page) => {
    await button(page, "Group by “:”").click();
    await page.goto(`${cluster.url}#/keys`);
    await page.reload();
    await folder(page, "session:").getByText("400").waitFor();
    await page.getByLabel("Delimiter").selectOption("Custom…");
    await page.getByLabel("Text between folder names").fill("/20");
    await page.keyboard.press("Enter");
    await folder(page, "orders/20").getByText("120").waitFor();
    await page.getByLabel("Delimiter").selectOption("None");
    await keyLink(page, "orders/2025/5001").waitFor();
  }));

test("a document is found by a suggested field from the root", () =>
  cluster.visit("#/keys", async (page) => {
    await button(page, "Filter by field").click();
    await page.keyboard.type("cit");
    await button(page, "address.city").click();
    await page.keyboard.type("Oslo\n");
    await page.getByText("5 matching documents").waitFor();
    await button(page, "Filter by field").click();
    await page.keyboard.type("logins>150\n");
    await shows(page, ["users/1006", "users/1027"]);
    await page.getByRole("columnheader", { name: "logins" }).waitFor();
    await page.getByText("all matching keys").waitFor();
    await button(page, "logins > 150").click();
    await page.getByLabel("Value").fill("many");
    await button(page, "Apply filter").click();
    await page.getByText("Enter a number").waitFor();
    await assertAccessible(page);
    await button(page, "Remove logins>150").click();
    await page.getByText("5 matching documents").waitFor();
  }));

test("filters and columns keep types and digits", async () => {
  await put("exact/a", PRECISE);
  await put("exact/b", '{"balance":12345678901234567891}');
  await put("exact/c", '{"balance":"12345678901234567890"}');
  await cluster.visit("#/keys?prefix=exact/&where=balance=12345678901234567890", async (page) => {
    await shows(page, ["a"]);
    await button(page, "Columns").click();
    await page.getByRole("checkbox", { name: "balance" }).check();
    await page.getByLabel("Another field").fill("/rate");
    await page.keyboard.press("Enter");
    await page.getByRole("columnheader", { name: "rate" }).waitFor();
    const [balance, rate, size] = await page.locator("tbody td").allTextContents();
    assert.deepEqual(
      [balance, rate, size?.split(/\s/)[0]],
      ["12345678901234567890", "1.0", `${PRECISE.length}`],
    );
    await page.keyboard.press("Escape");
    await page.getByTitle("Edit this filter").click();
    await button(page, "Text").click();
    await button(page, "Apply filter").click();
    await shows(page, ["c"]);
    const command = await page.locator(".cli-hint code").innerText();
    assert.match(
      await cluster.cli(...command.replaceAll("'", "").split(" ").slice(1)),
      /^.*exact\/c.*$/,
    );

    await page.goto(`${cluster.url}#/keys?prefix=exact/&where=rate="1"`);
    await button(page, "Try rate = 1").click();
    await shows(page, ["a"]);

    // A filter that was dropped would widen a deletion.
    await page.goto(`${cluster.url}#/keys?prefix=exact/&where=rate=>1`);
    await page.getByText("This filter cannot be applied").waitFor();
    assert.equal(await page.getByRole("button", { name: "Delete" }).count(), 0);
  });
});

test("returning from a document restores the view, with current values", () =>
  cluster.visit("#/keys?prefix=orders/&columns=status", async (page) => {
    await search(page, "starts", "2026");
    const link = keyLink(page, "orders/2026/5100");
    await link.scrollIntoViewIfNeeded();
    const position = () => page.evaluate(() => [location.hash, scrollY]);
    const before = await position();
    await link.click();
    await kv.put("orders/2026/5100", { status: "lost" });
    await page.getByRole("link", { name: "Back to the list" }).click();
    await page.locator("tr:focus-within").getByText("lost").waitFor();
    assert.deepEqual(await position(), before);
  }));

test("markup, long keys, raw values and leases are displayed as text", async () => {
  const long = "k".repeat(1_000);
  await kv.put(`odd/${MARKUP}`, { [MARKUP]: MARKUP }, { ttl: 7_200 });
  await kv.batchPut(
    new Map<string, unknown>([
      [`odd/${long}`, long],
      [`odd/${long}/1`, 1],
    ]),
  );
  const granted = await cluster.fetch("/api/v1/leases", { method: "POST", body: '{"ttl":600}' });
  const body = JSON.stringify({ raw: "AP9h", lease: (await granted.json()).id });
  await cluster.fetch("/api/v1/kv/odd%2Fz\u202e", { method: "PUT", body });
  await cluster.visit("#/keys?prefix=odd/", async (page) => {
    await shows(page, [MARKUP, long, "z\\u{202e}"]);
    assert.match(await page.locator("tbody").innerText(), /(2h|1h 5\dm).*00 ff 61.*lease/s);
    assert.equal(await page.locator("main img").count(), 0);
    assert.ok(
      await page.locator(".browse-table").evaluate((box) => box.scrollWidth <= box.clientWidth),
    );
    await assertAccessible(page);
  });
});

test("the tree reveals the current folder, and loads more folders on request", async () => {
  await kv.batchPut(new Map(numbered(0, 150).map((name) => [`wide/${name}/a`, 1])));
  await cluster.visit("#/keys?prefix=wide/0000140/", async (page) => {
    // A folder is counted only while it is on the screen.
    await folder(page, "wide/0000099/").getByText("1", { exact: true }).waitFor();
    assert.equal(await folder(page, "wide/0000050/").locator("small").textContent(), "");
    await page.getByText("Find more folders").click();
    await folder(page, "wide/0000149/").waitFor();
  });
});

test("large documents are spread over pages", async () => {
  for (const name of "123456") {
    await kv.put(`large/x${name}`, "v".repeat(1_000_000));
  }
  await cluster.visit("#/keys?prefix=large/&search=x&match=contains", async (page) => {
    await shows(page, ["x1", "x2", "x3", "x4", "x5"]);
    await button(page, "Next page").click();
    await shows(page, ["x6"]);
  });
});

test("a user's own prefixes are the roots, and no request is denied", async () => {
  await cluster.cli(
    ..."role set mixed -y --read users/100 --read config/ --write inbox/".split(" "),
  );
  const token = await cluster.addUser("mixed", "mixed");
  await cluster.visit(
    "#/keys?live=yes",
    async (page) => {
      await folder(page, "users/100").getByText("9").waitFor();
      assert.deepEqual(await page.locator("[aria-level='2'] .truncate").allTextContents(), [
        "config/",
        "inbox/",
        "users/100",
      ]);
      await search(page, "contains", "3");
      await shows(page, ["users/1003"]);
      await kv.put("config/s3", 1);
      await shows(page, ["config/s3", "users/1003"]);
      await assertAccessible(page);
      await folder(page, "inbox/").getByText("write-only").click();
      await page.getByText("You can write here, but not read").waitFor();
      assert.equal(
        await page.getByRole("link", { name: "New document" }).getAttribute("href"),
        "#/new?key=inbox/",
      );
      await page.goto(`${cluster.url}#/keys?prefix=orders/&live=yes`);
      await page.getByText("Your role has no access").waitFor();
    },
    { token },
  );
});

test("live mode misses nothing after the list, while hidden, or across a restart", () =>
  cluster.visit("#/keys?prefix=jobs/&where=open=true", async (page) => {
    await page.getByText("No documents match").waitFor();
    // This write follows the list, but precedes the page's next request.
    await page.route("**/Query", async (route) => {
      if (!route.request().postData()?.includes("/open")) {
        return route.continue();
      }
      const response = await route.fetch();
      await kv.put("jobs/a", { open: true });
      await route.fulfill({ response });
    });
    await button(page, "Live").click();
    await shows(page, ["a"]);
    await page.unrouteAll({ behavior: "wait" });

    await kv.batchPut(
      new Map<string, unknown>([
        ["jobs/a", { open: false }],
        ["jobs/eu/b", { open: true }],
      ]),
    );
    await shows(page, ["eu/b"]);
    await page.locator("tr.browse-changed").waitFor();
    await page.getByText("no longer matches").waitFor();
    await folder(page, "jobs/eu/").getByText("1").waitFor();

    const hide = (hidden: boolean) =>
      page.evaluate((value) => {
        Object.defineProperty(document, "hidden", { value, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
      }, hidden);
    // Start a new poll, so that it cannot time out before the tab is hidden.
    await Promise.all([page.waitForRequest("**/Poll"), kv.put("jobs/closed", 1)]);
    await Promise.all([
      page.waitForEvent("requestfailed", (request) => request.url().endsWith("/Poll")),
      hide(true),
    ]);
    await kv.put("jobs/c", { open: true });
    await cluster.node("n1").kill();
    await hide(false);
    await page.getByText("Reconnecting", { exact: true }).waitFor();
    await shows(page, ["eu/b"]);
    await cluster.node("n1").start();
    await kv.delete("jobs/eu/b");
    await shows(page, ["c"]);
  }));

test("live mode keeps one page under a flood, and converges", () =>
  cluster.visit("#/keys?prefix=flood/&live=yes", async (page) => {
    await page.getByText("Following changes").waitFor();
    await Promise.all([page.getByText("Many changes").waitFor(), fill(cluster, "flood/", 20_000)]);
    await shows(page, numbered(0, 100));
    await kv.deleteRange({ start: "flood/", end: "flood/0000150" });
    await shows(page, numbered(150, 100));
    await page.getByText("19,850 keys").waitFor();
  }));

/** Returns the milliseconds from the start of the page load until row 100 is painted. */
function paintTime(page: Page): Promise<number> {
  return page.evaluate(async () => {
    do {
      await new Promise(requestAnimationFrame);
    } while (!document.querySelector("[title='many/0000099']") && performance.now() < 30_000);
    await new Promise(requestAnimationFrame);
    return Math.round(performance.now());
  });
}

test("a folder with a million keys opens promptly, and can be searched", async (context) => {
  const large = await startCluster({ settings: { "kvstore.storage.engine": "lsm" } });
  context.after(() => large.stop());
  await fill(large, "many/", 1_000_000);
  await large.kv.put("many/zone/needle", { rare: true });

  // Each visit has an empty cache, so the times include loading the console.
  const times: number[] = [];
  while (times.length < 5) {
    await large.visit("icon.svg", async (page) => {
      await page.goto(`${large.url}#/keys?prefix=many/`, { waitUntil: "commit" });
      times.push(await paintTime(page));
    });
  }
  console.log(`a million keys: first page in ${times.join(", ")} ms`);
  assert.ok(median(times) < timeLimit(1_000), `${times}`);

  await large.visit("#/keys?prefix=many/", async (page) => {
    await button(page, "Next page").click();
    await shows(page, numbered(100, 100));
    await button(page, "Previous page").click();
    await shows(page, numbered(0, 100));
    await folder(page, "many/zone/").waitFor();
    await page.getByText("1,000,000+ keys").waitFor();
    await button(page, "Count exactly").click();
    await page.getByText("1,000,001 keys").waitFor();

    await search(page, "contains", "05123");
    await page.getByText(/Incomplete: \d+ found in 500,000 keys/).waitFor({ timeout: 90_000 });
    await button(page, "Keep searching").click();
    await keyLink(page, "many/0512300").waitFor();
    await page.goto(`${large.url}#/keys?where=rare=true`);
    await shows(page, ["many/zone/needle"]);
  });
});

test("keys that differ only in blanks look different", async () => {
  for (const name of ["a", "a ", "a  b", "a b", "a\u00a0b", "a\u3164"]) {
    await put(`blank/${name}`, "1");
  }

  await cluster.visit("#/keys?prefix=blank/", async (page) => {
    await shows(page, ["a", "a\\u{20}", "a\\u{20}\\u{20}b", "a b", "a\\u{a0}b", "a\\u{3164}"]);
    await keyLinks(page).nth(1).click();
    await page.getByRole("heading", { name: "blank/a\\u{20}" }).waitFor();
  });
});
