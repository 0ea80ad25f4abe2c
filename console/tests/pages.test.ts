// Tests the pages in a real browser against a real node.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { after, before, describe, test } from "node:test";

import axe from "axe-core";
import type { Browser, Page } from "playwright-core";

import { launch, tabTo, visit } from "./browser.js";
import { type Site, serve } from "./site.js";

const NODE = process.env.KVSTORE_HTTP ?? assert.fail("KVSTORE_HTTP names the node's HTTP port");
const PROGRAM = process.env.KVSTORE ?? "kvstore";
const MANY = 1_000_000;

/** Numbers that JSON.parse would change, and white space that an editor might. */
const PRECISE = '{"balance":12345678901234567890,\r\n "rate" : 1.0, "name": "Ada"}';
const MARKUP = '<img src=x onerror="document.title=1">';

function url(key: string): string {
  return `${NODE}/api/v1/json/${encodeURIComponent(key)}`;
}

async function put(key: string, text: string): Promise<void> {
  const answer = await fetch(url(key), { method: "PUT", body: text });
  assert.ok(answer.ok, await answer.text());
}

async function get(key: string): Promise<string> {
  return (await fetch(url(key))).text();
}

describe("the console", () => {
  let site: Site;
  let browser: Browser;

  before(async () => {
    site = await serve(NODE);
    browser = await launch();
    await put("user/ada", PRECISE);
    await put("user/eu/bob", "1");
    await put(`markup/${MARKUP}`, JSON.stringify({ [MARKUP]: MARKUP }));
    const raw = { method: "PUT", body: JSON.stringify({ raw: "AP9hYmM=" }) };
    assert.ok((await fetch(`${NODE}/api/v1/kv/bytes`, raw)).ok);
  });

  after(async () => {
    await browser?.close();
    site?.server.close();
    site?.server.closeAllConnections();
  });

  const at = (hash: string, body: (page: Page) => Promise<void>) =>
    visit(browser, site.url + hash, body);

  const PAGES: Record<string, string> = {
    "": "Healthy",
    "#/keys": "user/",
    "#/keys?prefix=user/": "ada",
    "#/document?key=user/ada": "12345678901234567890",
    "#/document?key=bytes": "00 ff 61 62 63",
    "#/document?key=none": "There is no document",
    "#/new?key=user/": "New document",
    "#/shards?shard=3": "Leader",
    "#/node": "Calls in the last",
    "#/slow": "Majority",
    "#/backups": "No backups are scheduled",
  };
  for (const colorScheme of ["light", "dark"] as const) {
    // The dark theme is tested on a small screen.
    const viewport = { width: colorScheme === "light" ? 1100 : 320, height: 700 };
    test(`each page is accessible in ${colorScheme} colours`, () =>
      visit(
        browser,
        site.url,
        async (page) => {
          for (const [hash, text] of Object.entries(PAGES)) {
            await page.goto(site.url + hash);
            await page.getByText(text).first().waitFor();
            await checkAccess(page, hash);
          }
          await page.goto(`${site.url}#/document?key=user/ada`);
          await page.getByText("Delete…").click();
          await checkAccess(page, "deletion");
          await page.getByText("Keep it").click();
          await page.getByText("Edit").click();
          await checkAccess(page, "editor");
          await page.getByText("Cancel").click();
        },
        { colorScheme, viewport },
      ));
  }

  test("a document is found, changed and saved by keyboard alone", () =>
    at("", async (page) => {
      await page.getByText("Healthy").waitFor();
      await page.keyboard.press("/");
      await page.keyboard.type("user/ada");
      await page.keyboard.press("Enter");
      await page.getByText(/^Version /).waitFor();
      await tabTo(page, "Edit");
      await page.keyboard.press("Enter");
      await page.keyboard.press("Control+Home");
      await page.keyboard.press("ArrowRight");
      await page.keyboard.type('"mine": 1,');

      const theirs = PRECISE.replace("Ada", "Grace");
      await put("user/ada", theirs);
      await page.keyboard.press("Control+s");
      await page
        .getByRole("heading", { name: "This document changed while you were editing it" })
        .waitFor();
      assert.deepEqual(await page.locator("mark").allInnerTexts(), ['"Grace"']);
      assert.equal(await get("user/ada"), theirs);
      await checkAccess(page, "conflict");

      await tabTo(page, "Overwrite with your text");
      await page.keyboard.press("Enter");
      await page.getByText("Saved as version").waitFor();
      assert.equal(await get("user/ada"), PRECISE.replace("{", '{"mine": 1,'));
    }));

  test("a document is made and deleted by keyboard alone", () =>
    at("#/keys?prefix=user/", async (page) => {
      await tabTo(page, "New document");
      await page.keyboard.press("Enter");
      await page.getByLabel("Key", { exact: true }).waitFor();
      await page.keyboard.type("ada");
      await page.keyboard.press("Tab");
      await page.keyboard.type("{oops");
      await page.keyboard.press("Control+Enter");
      await page.getByText("INVALID_JSON").waitFor();

      const stored = await get("user/ada");
      await page.keyboard.press("Control+a");
      await page.keyboard.type("[1.0]");
      await page.keyboard.press("Control+Enter");
      await page.getByText("A document with this key already exists").waitFor();
      assert.equal(await get("user/ada"), stored);

      await page.keyboard.press("Shift+Tab");
      await page.getByLabel("Key", { exact: true }).fill("user/new");
      await page.keyboard.press("Enter");
      await page.getByRole("heading", { name: "user/new" }).waitFor();
      assert.equal(await get("user/new"), "[1.0]");

      await tabTo(page, "Delete…");
      await page.keyboard.press("Enter");
      await tabTo(page, "Delete it");
      await page.keyboard.press("Enter");
      await page.getByRole("heading", { name: "user/", exact: true }).waitFor();
      assert.match(await get("user/new"), /KEY_NOT_FOUND/);
    }));

  test("a time to live stays when the text is changed", () =>
    at("", async (page) => {
      await fetch(`${url("brief")}?ttl=3600`, { method: "PUT", body: "1" });
      await page.goto(`${site.url}#/document?key=brief`);
      await page.getByText("Edit").click();
      await page.keyboard.type("2");
      await page.keyboard.press("Control+s");
      await page.getByText("Saved as version").waitFor();
      const { ttl } = (await (await fetch(`${NODE}/api/v1/kv/brief`)).json()) as { ttl: number };
      assert.ok(ttl > 3_500 && ttl <= 3_600, `${ttl}`);
    }));

  test("an edit keeps the key's lease", () =>
    at("", async (page) => {
      const granted = await fetch(`${NODE}/api/v1/leases`, { method: "POST", body: '{"ttl":600}' });
      const { id } = (await granted.json()) as { id: string };
      await fetch(`${url("leased")}?lease=${id}`, { method: "PUT", body: "1" });
      await page.goto(`${site.url}#/document?key=leased`);
      await page.getByText(`Expires with lease ${id}`).waitFor();
      await page.getByText("Edit").click();
      await page.keyboard.type("2");
      await page.keyboard.press("Control+s");
      await page.getByText("Saved as version").waitFor();
      await fetch(`${NODE}/api/v1/leases/${id}`, { method: "DELETE" });
      assert.match(await get("leased"), /KEY_NOT_FOUND/);
    }));

  test("a document that is changed elsewhere is shown anew", () =>
    at("#/document?key=brief", async (page) => {
      await put("brief", '"first"');
      await page.getByText("first").waitFor();
      await put("brief", '"second"');
      await page.getByText("second").waitFor();
      assert.ok((await fetch(url("brief"), { method: "DELETE" })).ok);
      await page.getByText("There is no document").waitFor();
    }));

  test("markup in keys and documents stays text", () =>
    at("#/keys?prefix=markup/", async (page) => {
      await page.getByText(MARKUP).click();
      await page.locator("pre").waitFor();
      assert.equal(
        await page.locator("pre").innerText(),
        `{\n  ${JSON.stringify(MARKUP)}: ${JSON.stringify(MARKUP)}\n}`,
      );
      assert.equal(await page.locator("img").count(), 0);
    }));

  test("the address keeps the place", () =>
    at("#/keys", async (page) => {
      await page.getByRole("link", { name: "user/" }).click();
      await page.getByRole("link", { name: "eu/" }).click();
      await page.getByRole("link", { name: "bob" }).click();
      await page.getByText(/^Version /).waitFor();
      await page.reload();
      await page.getByRole("heading", { name: "user/eu/bob" }).waitFor();
      await page.goBack();
      await page.getByRole("heading", { name: "user/eu/" }).waitFor();
    }));

  test("a text that is not saved outlives a look elsewhere", () =>
    at("#/document?key=user/eu/bob", async (page) => {
      await page.getByText("Edit").click();
      await page.keyboard.type("2");
      await page.getByRole("link", { name: "Shards" }).click();
      await page.goBack();
      assert.equal(await page.locator("textarea").inputValue(), "21");
      await page.getByText("Cancel").click();
      await page.locator("pre").waitFor();
    }));

  test("silence is told within 5 s, and the page goes on by itself", () =>
    at("", async (page) => {
      await page.getByText("Healthy").waitFor();
      site.silent = true;
      try {
        await page.getByText("has not responded since").waitFor({ timeout: 5_000 });
        await page.getByRole("link", { name: "Documents" }).click();
        await page.getByText("This page retries automatically").waitFor();
      } finally {
        site.silent = false;
      }
      await page.getByRole("link", { name: "user/" }).waitFor();
      await page.getByText("has not responded since").waitFor({ state: "detached" });
    }));

  test("a million keys under one prefix paint within a second", async () => {
    const batch = spawn(PROGRAM, ["batch"], { stdio: ["pipe", "ignore", "inherit"] });
    for (let n = 0; n < MANY; n += 10_000) {
      const lines = Array.from(
        { length: 10_000 },
        (_, m) => `{"key":"many/${String(n + m).padStart(7, "0")}","value":1}\n`,
      );
      if (!batch.stdin.write(lines.join(""))) {
        await once(batch.stdin, "drain");
      }
    }
    batch.stdin.end();
    assert.deepEqual(await once(batch, "close"), [0, null]);

    const times: number[] = [];
    // The machine may be busy, so only one of three loads has to be fast.
    for (let look = 0; look < 3; look++) {
      await visit(browser, `${site.url}icon.svg`, async (page) => {
        const begun = performance.now();
        await page.goto(`${site.url}#/keys?prefix=many/`);
        await page.getByRole("link", { name: "0000099" }).waitFor();
        times.push(performance.now() - begun);
        await page.getByRole("link", { name: "Next page" }).click();
        await page.getByRole("link", { name: "0000100" }).waitFor();
      });
    }
    console.log(`first paint after ${times.map(Math.round).join(", ")} ms`);
    assert.ok(Math.min(...times) < 1_000, `${times}`);
  });
});

/** Asserts that the page has no accessibility violations and fits its window. */
async function checkAccess(page: Page, where: string): Promise<void> {
  const wider = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  assert.ok(wider <= 0, `${where} is ${wider} pixels too wide`);
  await page.evaluate(axe.source);
  const violations = await page.evaluate(async () => {
    const found = await (globalThis as unknown as { axe: typeof axe }).axe.run();
    return found.violations.map(
      ({ id, nodes }) => `${id}: ${nodes.map(({ html }) => html).join(" ")}`,
    );
  });
  assert.deepEqual(violations, [], where);
}
