// Two users break and repair a setting on a secured node. CI runs this file on every commit.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { keyHistory } from "../../clients/typescript/src/history.js";
import { click, confirm, eventually, MARKUP, PREFIX, startCluster } from "./support/index.js";

const KEY = `${PREFIX}settings`;
const PAGE = `#/document?key=${KEY}`;
/** Parsing and serializing this text would change it. */
const GOOD = '{"timeout": 30,  "fee":1.10}';

const cluster = await startCluster({ auth: true });
after(() => cluster.stop());
const { kv } = cluster;

const stored = async () => (await kv.get(KEY))?.text;

async function setTimeoutTo(page: Page, timeout: number, comment: string): Promise<void> {
  await click(page, "Edit");
  await page.getByLabel("Document, as JSON").press("Control+a");
  await page.keyboard.insertText(`{"timeout":${timeout},"fee":1.10}`);
  await click(page, "Review and save");
  await page.getByLabel("Comment").fill(comment);
  await confirm(page, "Save");
}

/** Returns the user, operation and comment of each version. */
async function timeline(page: Page): Promise<string[][]> {
  const rows = await page.getByLabel("Versions of the key").locator("tbody tr").all();
  return Promise.all(rows.map((row) => row.locator("td:nth-child(n+3)").allTextContents()));
}

test("ada breaks a setting, and bob sees who did it and rolls it back", async () => {
  const good = await kv.putText(KEY, GOOD);
  await keyHistory(kv).enableHistory(PREFIX);
  const token = await cluster.addUser("bob", "orders");

  const scenario = async (ada: Page, bob: Page): Promise<void> => {
    await setTimeoutTo(ada, 0, MARKUP);
    await bob.reload();
    await bob.locator(".diff-removed", { hasText: '"timeout": 30' }).waitFor();
    await bob.locator(".diff-added", { hasText: '"timeout": 0' }).waitFor();
    await click(bob, `Roll back to version ${good}…`);
    await bob.getByLabel("Comment").fill("Checkout is down");

    // Bob's rollback must not overwrite a change that he has not seen.
    await setTimeoutTo(ada, 1, "Second attempt");
    const unseen = await kv.get(KEY);
    await click(bob, "Roll back");
    await bob.getByText(/written by ada at .*: Second attempt/).waitFor();
    assert.equal(await stored(), unseen?.text);

    await confirm(bob, `Overwrite version ${unseen?.version}`);
    assert.equal(await stored(), GOOD);
    await eventually(async () =>
      assert.deepEqual(await timeline(bob), [
        ["bob", `Rollback to ${good}`, "Checkout is down"],
        ["ada", "Put", "Second attempt"],
        ["ada", "Put", MARKUP],
        ["–", "Existing value", ""],
      ]),
    );

    await click(ada, "Undo…");
    await ada.getByText(/written by bob at/).waitFor();
    await confirm(ada, "Cancel");

    await click(bob, "Delete…");
    await bob.getByText("You can undo this").waitFor();
    await confirm(bob, "Delete");
    assert.equal(await stored(), undefined);
    await click(bob, "Undo…");
    await confirm(bob, "Restore");
    assert.equal(await stored(), GOOD);
  };
  const withBob = (ada: Page) => cluster.visit(PAGE, (bob) => scenario(ada, bob), { token });
  await cluster.visit(PAGE, withBob, { as: "prefix" });
});
