// The document page and the editor.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { DEPTH_MAX, syntaxError } from "../src/json.js";
import {
  assertAccessible,
  eventually,
  MARKUP,
  PRECISE,
  startCluster,
  tabTo,
} from "./support/index.js";
import { ITERATIONS, property } from "./support/json.js";

const cluster = await startCluster({ auth: true });
after(() => cluster.stop());
const { kv } = cluster;

const urlOf = (key: string) => `#/document?${new URLSearchParams({ key })}`;
const stored = async (key: string) => (await kv.get(key))?.text;
const nested = (depth: number, inner = "") => "[".repeat(depth) + inner + "]".repeat(depth);
const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const editor = (page: Page) => page.getByLabel("Document, as JSON");
const viewer = (page: Page) => page.getByLabel("Document", { exact: true });
const shows = (page: Page, text: string | RegExp) => page.getByText(text).first().waitFor();

async function open(key: string, text: string, body: (page: Page) => Promise<unknown>) {
  await kv.putText(key, text);
  await cluster.visit(urlOf(key), body);
}

async function enter(page: Page, text: string) {
  await editor(page).press("Control+a");
  await page.keyboard.insertText(text);
}

async function edit(page: Page, text: string) {
  await button(page, "Edit").click();
  await enter(page, text);
}

async function review(page: Page) {
  await page.keyboard.press("Control+s");
  await shows(page, "Review changes");
}

/** Confirms the open review, and waits until the save succeeds or conflicts. */
async function confirm(page: Page) {
  await page.keyboard.press("Control+s");
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

async function save(page: Page) {
  await review(page);
  await confirm(page);
}

async function download(page: Page): Promise<Buffer> {
  const [file] = await Promise.all([
    page.waitForEvent("download"),
    button(page, "Download").click(),
  ]);
  return readFile(await file.path());
}

property(
  "validation agrees with the server",
  async (random) => {
    const text = random.below(10) ? random.mutant() : nested(DEPTH_MAX + random.below(2));
    const outcome = await kv.putText("syntax", text).then(
      () => "stored",
      ({ kind }) => kind,
    );
    assert.equal(outcome, syntaxError(text) ? "invalid-argument" : "stored", JSON.stringify(text));
  },
  ITERATIONS / 20,
);

test("a document is found, edited and saved over a conflict by keyboard", async () => {
  await kv.putText("user/ada", PRECISE);
  await cluster.visit("", async (page) => {
    await page.getByRole("heading", { name: "Overview", level: 1 }).waitFor();
    await page.keyboard.press("/");
    await page.keyboard.type("user/ada\n");
    await viewer(page).getByText("12345678901234567890").waitFor();
    await tabTo(page, "Edit");
    await page.keyboard.press("Enter");
    await page.keyboard.press("ArrowRight");
    await page.keyboard.type('"a/b": 1,');
    const theirs = PRECISE.replace("Ada", "Grace");
    await kv.putText("user/ada", theirs);
    await save(page);
    await page.locator(":focus", { hasText: "changed while you were editing" }).waitFor();
    assert.deepEqual(await page.locator("mark").allInnerTexts(), ['"Ada"', '"Grace"']);
    assert.equal(await stored("user/ada"), theirs);
    await assertAccessible(page);
    await tabTo(page, "Overwrite with your text…");
    await page.keyboard.press("Enter");
    await assertAccessible(page);
    await page.keyboard.press("Enter");
    await shows(page, "Saved as version");
    assert.equal(await stored("user/ada"), PRECISE.replace("{", '{"a/b": 1,'));
  });
});

test("a compact document is edited indented, merged, and stored compact", () => {
  const text = '{"z":1.10,"z":"\\u00e9\\/","2":1E400,"plan":"free","seats":3}';
  return open("compact", text, async (page) => {
    await button(page, "Edit").click();
    await editor(page).getByText('"free"', { exact: true }).dblclick();
    await page.keyboard.type("team");
    await kv.putText("compact", text.replace("3", "4"));
    await save(page);
    await button(page, "Merge into your text").click();
    await review(page);
    assert.deepEqual(await page.locator(".diff-added code").allTextContents(), [
      '  "plan": "team",',
    ]);
    await confirm(page);
    assert.equal(await stored("compact"), text.replace("3", "4").replace("free", "team"));
  });
});

test("neither a deletion nor a re-creation is overwritten", async () => {
  await kv.put("gone", 1, { ttl: 3_600 });
  await cluster.visit(urlOf("gone"), async (page) => {
    await edit(page, "2");
    await kv.delete("gone");
    await save(page);
    await shows(page, "was deleted or expired");
    assert.equal(await stored("gone"), undefined);
    assert.match(await page.getByLabel("Expires in").inputValue(), /^(1h|5\dm|3\d{3}s)$/);
    await kv.put("gone", 3);
    await save(page);
    await button(page, "Merge into your text").click();
    await shows(page, "overlap with yours");
    await button(page, "Discard your text").click();
    await viewer(page).getByText("3").waitFor();

    await button(page, "Delete…").click();
    await shows(page, `Version ${await kv.put("gone", 4)}`);
    await button(page, "Delete").click();
    await shows(page, "so it was not deleted");
    await assertAccessible(page);
    assert.equal(await stored("gone"), "4");
    await button(page, "Cancel").click();
    await viewer(page).getByText("4").waitFor();
    await kv.delete("gone");
    await shows(page, "There is no document");
    await assertAccessible(page);
  });
});

test("a prefix user creates and deletes a document by keyboard", async () => {
  await kv.put("orders/1", 1);
  await cluster.visit(
    "#/keys?prefix=orders/",
    async (page) => {
      await shows(page, "New document");
      await tabTo(page, "New document");
      await page.keyboard.press("Enter");
      await editor(page).waitFor();
      await page.keyboard.type("1");
      await enter(page, "{oops");
      await shows(page, "Line 1, column 2: Expected a name in double quotes");
      assert.equal(await page.locator(".cm-lintRange-error").innerText(), "oops");
      await assertAccessible(page);
      await enter(page, "[1.0]");
      await page.keyboard.press("Control+Enter");
      await shows(page, "A document with this key already exists");
      assert.equal(await stored("orders/1"), "1");
      const key = page.getByLabel("Key", { exact: true });
      await key.fill("other");
      await key.press("Enter");
      await shows(page, "You may write only below orders/");
      await key.fill("orders/2");
      await key.press("Enter");
      await viewer(page).waitFor();
      assert.equal(await stored("orders/2"), "[1.0]");
      await tabTo(page, "Delete…");
      await page.keyboard.press("Enter");
      await tabTo(page, "Delete");
      await page.keyboard.press("Enter");
      await page.waitForURL(/keys\?prefix=orders/);
      assert.equal(await stored("orders/2"), undefined);
    },
    { as: "prefix" },
  );
});

test("an edit keeps the lease or TTL unless the user changes it", async () => {
  const lease = await kv.grantLease(600);
  await kv.put("leased", 1, { lease });
  await cluster.visit(urlOf("leased"), async (page) => {
    await edit(page, "2");
    await shows(page, "it may be a lock");
    await save(page);
    const edited = await kv.get("leased");
    assert.deepEqual([edited?.text, edited?.lease], ["2", lease]);

    await button(page, "Edit").click();
    await page.getByLabel("Expiry").selectOption("after");
    await page.keyboard.press("Control+s");
    await shows(page, "Enter 1s to");
    await page.keyboard.type("1h");
    await review(page);
    await shows(page, `Expires with lease ${lease} → Expires in 1h`);
    await confirm(page);
    const touched = await kv.get("leased");
    assert.deepEqual([touched?.version, touched?.lease], [edited?.version, undefined]);
    assert.ok(touched?.ttl);

    await edit(page, "3");
    await kv.touch("leased", 9_000);
    await save(page);
    const { text, ttl = 0 } = (await kv.get("leased")) ?? {};
    assert.ok(text === "3" && ttl > 8_000, `${text}, ${ttl}`);
  });
});

test("retrying a save with an unknown outcome applies it once", () =>
  open("unknown", "1", async (page) => {
    await edit(page, "2");
    await page.route("**/Put", (route) => route.fetch().then(() => route.abort()));
    await review(page);
    await button(page, "Save").click();
    await shows(page, "may or may not have been applied");
    await page.unrouteAll({ behavior: "wait" });
    const applied = await kv.get("unknown");
    await kv.put("unknown", 3);
    await button(page, "Try again").click();
    await shows(page, `Saved as version ${applied?.version}`);
    assert.equal(await stored("unknown"), "3");
  }));

test("leaving unsaved changes needs confirmation", () =>
  open("unsaved", "1", async (page) => {
    await edit(page, "21");
    const link = page.getByRole("link", { name: "Shards", exact: true });
    for (const exit of [button(page, "Cancel"), link]) {
      await Promise.all([
        page.waitForEvent("dialog").then((dialog) => dialog.dismiss()),
        exit.click(),
      ]);
      await eventually(() => page.url().endsWith("unsaved"));
      assert.equal(await editor(page).innerText(), "21");
    }
    page.once("dialog", (dialog) => dialog.accept());
    await link.click();
    await editor(page).waitFor({ state: "detached" });
  }));

test("markup stays text in a view that folds, searches, copies and downloads", () => {
  const text = JSON.stringify({ [MARKUP]: [`${MARKUP}\u202e`, "needle"] });
  return open(MARKUP + "k".repeat(1_000), text, async (page) => {
    await viewer(page).getByText(JSON.stringify(MARKUP)).waitFor();
    assert.equal(await page.locator("main img[src]").count(), 0);
    assert.doesNotMatch(await viewer(page).innerText(), /\u202e/);
    await button(page, "Fold all").click();
    await page.getByText("needle").waitFor({ state: "detached" });
    await button(page, "Find").click();
    await page.keyboard.type("needle\n");
    await page.locator(".cm-searchMatch-selected").waitFor();
    await assertAccessible(page);
    await page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
    await button(page, "Copy").click();
    await shows(page, "Copied");
    assert.equal(await page.evaluate(() => navigator.clipboard.readText()), text);
    assert.equal(String(await download(page)), text);
  });
});

test("a raw value is shown as hex, and duplicated after a failed editor load", async () => {
  const raw = Uint8Array.of(0, 0xff, 0x61, 0x62, 0x63);
  await kv.putRaw("bytes", raw, { ttl: 600 });
  await cluster.visit(urlOf("bytes"), async (page) => {
    await shows(page, "00 ff 61 62 63");
    await assertAccessible(page);
    assert.deepEqual(await download(page), Buffer.from(raw));
    await page.route("**/editor.js", (route) => route.abort(), { times: 1 });
    await page.getByRole("link", { name: "Duplicate" }).click();
    await shows(page, "The editor could not be loaded");
    await button(page, "Retry").click();
    await button(page, "Create").click();
    await shows(page, "Saved as version");
    const copy = await kv.get("bytes-copy");
    assert.deepEqual(copy?.raw, raw);
    assert.ok(copy?.ttl);
  });
});

test("the largest and deepest documents can be edited, with a warning above the limit", async () => {
  const wide = JSON.stringify(Array.from({ length: 36_000 }, (_, id) => ({ id, state: "paid" })));
  const deep = nested(DEPTH_MAX, `${"1,".repeat(524_000)}1`);
  await kv.putText("deep", deep);
  await open("wide", wide, async (page) => {
    await button(page, "Edit").click();
    await page.getByLabel("Store on one line").uncheck();
    await shows(page, "over the default size limit");
    await review(page);
    await button(page, "Save").click();
    await shows(page, "LIMIT_EXCEEDED");
    await button(page, "Keep editing").click();
    await button(page, "Compact").click();
    const prepend = async () => {
      await editor(page).press("Control+Home");
      await page.keyboard.press("ArrowRight");
      await page.keyboard.type("7,");
      await review(page);
      assert.equal(await page.locator(".diff-added").count(), 1);
      assert.ok((await page.locator("main *").count()) < 20_000);
      await confirm(page);
    };
    await prepend();
    assert.ok((await stored("wide")) === wide.replace("[", "[7,"));

    await page.goto(cluster.url + urlOf("deep"));
    await shows(page, "too large to format");
    await button(page, "Edit").click();
    await prepend();
    assert.ok((await stored("deep")) === deep.replace("[", "[7,"));
  });
});

test("read-only and write-only users get only what their role allows", async () => {
  await kv.put("inbox/1", "private", { ttl: 600 });
  await cluster.cli("role", "set", "inbox-read", "--read", "inbox/");
  await cluster.cli("role", "set", "inbox-write", "--write", "inbox/");
  await cluster.visit(
    urlOf("inbox/1"),
    async (page) => {
      await viewer(page).press("x");
      assert.equal(await viewer(page).innerText(), '"private"');
      assert.doesNotMatch(await page.locator("main").innerText(), /Edit|Delete|Duplicate|shard/);
      await page.goto(cluster.url + urlOf("other"));
      await shows(page, "Your role may not read this key");
    },
    { token: await cluster.addUser("rita", "inbox-read") },
  );
  await cluster.visit(
    "#/new?key=inbox/1",
    async (page) => {
      await enter(page, "2");
      await button(page, "Create").click();
      await shows(page, "already exists");
      await save(page);
      await shows(page, "may write this key, but not read it");
      const entry = await kv.get("inbox/1");
      assert.ok(entry?.text === "2" && entry.ttl);
    },
    { token: await cluster.addUser("will", "inbox-write") },
  );
});
