// Text values, CSV files, right-to-left keys, a phone and an alarm. CI runs this file on every commit.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { keyHistory } from "../../clients/typescript/src/history.js";
import { cellOf } from "../src/transfer/csv.js";
import { assertAccessible, click, eventually, startCluster } from "./support/index.js";

const cluster = await startCluster();
after(() => cluster.stop());
const { kv } = cluster;

async function downloaded(page: Page, button: string): Promise<string> {
  const [download] = await Promise.all([page.waitForEvent("download"), click(page, button)]);
  return readFile(await download.path(), "utf8");
}

/** Returns the file that a command's output creates, which has a byte-order mark. */
function fileOf(command: string): Promise<string> {
  return cluster.shell(`${command} >table.csv; cat table.csv`);
}

test("a new value can be plain text", () =>
  cluster.visit("#/new?key=app/config.yml", async (page) => {
    await page.getByLabel("Plain text").check();
    await page.getByLabel("Value, as text").press("Control+a");
    await page.keyboard.insertText("city: Köln\n");
    await click(page, "Create");
    await eventually(async () =>
      assert.equal(
        await (await cluster.fetch("/api/v1/text/app/config.yml")).text(),
        "city: Köln\n",
      ),
    );
  }));

test("cells match the shared examples", async () => {
  const examples: [string, string][] = JSON.parse(
    await readFile("../tests/fixtures/csv-cells.json", "utf8"),
  );
  assert.deepEqual(
    examples.map(([json]) => [json, cellOf(json)]),
    examples,
  );
});

test("CSV files are the same as the CLI's", async () => {
  await kv.putText(
    "csv/1",
    '{"id":248480010225057793,"name":"=1+1","to":{"city":"Köln, Süd"},"key":1}',
  );
  await kv.putText("csv/2", '{"id":7,"name":"a;@b","total":1.50}');
  await kv.putText("csv/3", '"text"');
  await kv.putRaw("csv/4", new TextEncoder().encode("a: 1\n"));

  await cluster.visit("#/keys?prefix=csv/&sum=total&group=name", async (page) => {
    for (const fields of ["", "id, to.city"]) {
      await click(page, "Export");
      await page.getByLabel("Format").selectOption("csv");
      await page.getByLabel("Fields", { exact: true }).fill(fields);
      await assertAccessible(page);
      const command = await page.getByRole("dialog").locator(".cli-hint code").innerText();

      const file = await downloaded(page, "Export 4 keys");
      assert.match(file, /'248480010225057793/);
      assert.equal(file, await cluster.shell(`${command}; cat csv.csv`));
      await click(page, "Close");
    }

    const command = await page.locator(".totals .cli-hint code").innerText();
    assert.match(command, /--group-by/);
    assert.equal(await downloaded(page, "Download CSV"), await fileOf(`${command} -o csv`));
  });
});

test("right-to-left segments appear in the order of the key", async () => {
  const segments = ["לקוח", "طلب", "7"];
  await kv.put(segments.join("/"), 1);

  await cluster.visit(`#/document?key=${segments.join("/")}`, async (page) => {
    const lefts = await page
      .getByRole("heading", { level: 1, name: /7$/ })
      .evaluate((heading, segments) => {
        const text = heading.firstChild as Text;
        return segments.map((segment) => {
          const range = new Range();
          range.setStart(text, text.data.indexOf(segment));
          range.setEnd(text, range.startOffset + segment.length);
          return range.getBoundingClientRect().left;
        });
      }, segments);
    assert.deepEqual(
      lefts,
      [...lefts].sort((a, b) => a - b),
    );
  });
});

test("a phone shows every cell of the history", async () => {
  await keyHistory(kv).enableHistory("phone/");
  await kv.put("phone/orders/2027/1", 1);
  await kv.delete("phone/orders/2027/1", { comment: "a duplicate of the order before" });

  const viewport = { width: 360, height: 740 };
  for (const url of ["#/history?tab=deleted", "#/document?key=phone/orders/2027/1"]) {
    const check = async (page: Page): Promise<void> => {
      await page.getByRole("button", { name: /^Restore/ }).waitFor();
      const rights = await page
        .locator("tbody td, main button")
        .evaluateAll((all) => all.map((it) => it.getBoundingClientRect().right));
      assert.ok(Math.max(...rights) <= viewport.width, `${url}: ${rights}`);
      await assertAccessible(page);
    };
    await cluster.visit(url, check, { viewport });
  }
});

test("an alarm links to its page", async () => {
  await kv.put("full/1", 1);
  await cluster.cli("quota", "set", "--prefix", "full/", "--max-keys", "1", "--yes");

  await cluster.visit("#/", async (page) => {
    await page.getByRole("link", { name: "Open the quotas" }).first().click();
    await page.getByText("1 tenant is full").waitFor();
  });
});
