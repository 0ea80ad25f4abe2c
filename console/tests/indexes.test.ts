// Tests indexes, sorting and membership filters in Chromium.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { after, test } from "node:test";

import type { Locator, Page } from "playwright-core";

import { ListIndexesResponseSchema } from "../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { assertAccessible, eventually, MARKUP, respond, startCluster } from "./support/index.js";

const cluster = await startCluster({ auth: true });
after(() => cluster.stop());
const { kv } = cluster;

/** The totals are distinct, and their order differs from both key order and text order. */
const ORDERS = Array.from({ length: 250 }, (_, n) => ({
  name: String(1_000 + n),
  total: (n * 37) % 251,
  status: ["open", "paid", "sent"][n % 3],
  tags: n % 50 === 0 ? ["new", "gift"] : ["new"],
}));
const BY_TOTAL = [...ORDERS].sort((left, right) => left.total - right.total);
await kv.batchPut(new Map(ORDERS.map(({ name, ...order }) => [`orders/${name}`, order])));

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const sortedHead = (page: Page, order: string) => page.locator(`th[aria-sort=${order}]`);

const named = (...names: string[]) => names.map((name) => ({ name }));

function shows(page: Page, documents: readonly { name: string }[]): Promise<void> {
  const names = documents.map(({ name }) => name);
  return eventually(
    async () => assert.deepEqual(await page.locator("tbody th a").allTextContents(), names),
    30_000,
  );
}

/** Runs the command that the page or its dialog displays. */
async function assertCommandLists(
  scope: Page | Locator,
  documents: readonly { name: string }[],
): Promise<void> {
  const command = await scope.locator(".cli-hint code").innerText();
  const words = command
    .replaceAll("'", "")
    .split(" ")
    .filter((word) => !word.startsWith(">"));
  const output = await cluster.cli(...words.slice(1));
  assert.deepEqual(
    output.match(/(?<=\/)\w+/g),
    documents.map(({ name }) => name),
  );
}

function createIndex(name: string, prefix: string, fields: string): Promise<string> {
  return cluster.cli("index", "create", name, "--prefix", prefix, "--fields", fields);
}

async function listIndexes(): Promise<
  { name: string; prefix: string; fields: string[]; segments?: number }[]
> {
  return (await (await cluster.fetch("/api/v1/indexes")).json()).indexes ?? [];
}

test("an administrator creates and drops an index, and sees what is invalid", () =>
  cluster.visit("#/indexes", async (page) => {
    const submit = async (inputs: Record<string, string>): Promise<void> => {
      for (const [label, text] of Object.entries(inputs)) {
        await page.getByRole("dialog").getByLabel(label, { exact: true }).fill(text);
      }
      await button(page, "Create index").click();
    };

    await button(page, "New index").click();
    await submit({ Name: "by city", Fields: "a, a" });
    await page.getByText("Enter 1 to 64 ASCII letters").waitFor();
    await page.getByText("List each field only once").waitFor();
    await assertAccessible(page);

    const fields = `address.city, each(tags), -nocase(${JSON.stringify(MARKUP)})`;
    await submit({ Name: "by-city", "Key prefix": MARKUP, Fields: fields });
    const row = page.getByRole("row", { name: /by-city/ });
    await row.getByText("Ready").waitFor();
    assert.deepEqual((await row.locator("td").allTextContents()).slice(0, 2), [MARKUP, fields]);
    assert.equal(await page.locator("main img").count(), 0);
    await assertAccessible(page);

    await button(page, "New index").click();
    await submit({ Name: "by-city", Fields: "other" });
    await page.getByText("Enter a prefix, or select all keys").waitFor();
    await page.getByRole("checkbox", { name: "All keys" }).check();
    await button(page, "Create index").click();
    await page.getByRole("dialog").getByText("FAILED_PRECONDITION").waitFor();
    await button(page, "Cancel").click();

    await button(page, "Drop index by-city").click();
    await button(page, "Cancel").click();
    assert.equal((await listIndexes())[0]?.fields[0], "/address/city");
    await button(page, "Drop index by-city").click();
    await button(page, "Drop").click();
    await page.getByText("No indexes").waitFor();
    assert.deepEqual(await listIndexes(), []);
  }));

test("the list follows a build", () =>
  cluster.visit("icon.svg", async (page) => {
    const index = { name: "slow", fields: ["/a"], shards: 16 };
    const report = (progress: object) =>
      respond(page, "ListIndexes", ListIndexesResponseSchema, {
        indexes: [{ ...index, ...progress }],
      });

    await report({ shardsReady: 4, documentsBackfilled: 1_500n });
    await page.goto(`${cluster.url}#/indexes`);
    await page.getByText("1,500 documents indexed, 4 of 16 shards ready").waitFor();
    assert.equal(await page.getByRole("progressbar").getAttribute("value"), "0.25");
    await assertAccessible(page);

    await report({ shardsReady: 15, shardsUnavailable: 1 });
    await page.getByRole("row", { name: /Unknown.*1 shard not responding/ }).waitFor();
    await report({ shardsReady: 16, ready: true });
    await page.getByText("Ready", { exact: true }).waitFor();
  }));

test("a heading sorts after one click creates its index, with paging and by keyboard", () =>
  cluster.visit("#/keys?prefix=orders/&columns=total", async (page) => {
    await shows(page, ORDERS.slice(0, 100));
    await button(page, "total").click();
    await page.getByText(/^kvstore index create .*orders\/.*total/).waitFor();
    await assertAccessible(page);
    await button(page, "Create index and sort").click();
    await shows(page, BY_TOTAL.slice(0, 100));
    await page.getByText("Used index").waitFor();
    assert.equal(await sortedHead(page, "ascending").innerText(), "total");

    await page.keyboard.press("Enter");
    await shows(page, BY_TOTAL.slice(-100).reverse());
    assert.equal(await sortedHead(page, "descending").innerText(), "total");
    await assertAccessible(page);
    await page.keyboard.press("Space");
    await shows(page, ORDERS.slice(0, 100));
    assert.equal(await sortedHead(page, "ascending").innerText(), "Key");

    await page.keyboard.press("Enter");
    await shows(page, BY_TOTAL.slice(0, 100));
    for (const [name, start] of [
      ["Next page", 100],
      ["Next page", 200],
      ["Previous page", 100],
    ] as const) {
      await button(page, name).click();
      await shows(page, BY_TOTAL.slice(start, start + 100));
    }
    await page.reload();
    await shows(page, BY_TOTAL.slice(100, 200));
    await button(page, "First page").click();
    await shows(page, BY_TOTAL.slice(0, 100));
  }));

test("a sort combines with filters and searches, and matches its CLI command", async () => {
  await createIndex("by-status-total", "orders/", "status,total");
  const view = '#/keys?prefix=orders/&sort=total&order=desc&where=status="paid"%0Atotal<100';
  const expected = BY_TOTAL.filter(({ status, total }) => status === "paid" && total < 100);
  expected.reverse();

  await cluster.visit(view, async (page) => {
    await shows(page, expected);
    await page.getByText("Used index by-status-total").waitFor();

    await assertCommandLists(page, expected);

    await page.goto(`${cluster.url}${view}&search=7&match=contains`);
    await shows(
      page,
      expected.filter(({ name }) => name.includes("7")),
    );
  });
});

test("the suggested index is created exactly, whatever its prefix and field contain", async () => {
  const prefix = `-it's ${MARKUP}/`;
  await kv.batchPut(new Map([2, 1].map((n) => [`${prefix}k${3 - n}`, { "a, b": n }])));

  await cluster.visit(`#/keys?${new URLSearchParams({ prefix, sort: '"a, b"' })}`, async (page) => {
    await button(page, "Create index and sort").click();
    await shows(page, [{ name: "k2" }, { name: "k1" }]);
    const index = (await listIndexes()).find((other) => other.prefix === prefix);
    assert.deepEqual(index?.fields, ["/a, b"]);
  });
});

test("a sort by several fields creates its index, and survives paging and a reload", async () => {
  const expected = ["sent", "paid", "open"].flatMap((wanted) =>
    BY_TOTAL.filter(({ status }) => status === wanted),
  );

  await cluster.visit("#/keys?prefix=orders/&columns=total", async (page) => {
    await button(page, "Options").click();
    await page.getByLabel("Sort by", { exact: true }).fill("status");
    await button(page, "Add descending").click();
    await assertAccessible(page);
    await page.keyboard.press("Escape");

    await button(page, "total").click({ modifiers: ["Shift"] });
    await page.getByText("Sorting by -status, total needs an index").waitFor();
    await button(page, "Create index and sort").click();
    await shows(page, expected.slice(0, 100));
    await assertCommandLists(page, expected.slice(0, 100));

    await button(page, "Next page").click();
    await page.reload();
    await shows(page, expected.slice(100, 200));

    await button(page, "status descending").click();
    await button(page, "total ascending").click();
    await shows(page, expected.slice(-100).reverse());
  });
});

test("the index suggested for one tenant has expressions, and serves the other tenants", async () => {
  for (const tenant of ["acme", "zeta"]) {
    await kv.batchPut(
      new Map(["a", "B", "c"].map((name) => [`tenants/${tenant}/${name}`, { name, tags: ["x"] }])),
    );
  }
  const view = '#/keys?where=tags contains "x"&sort=name&nocase=name&prefix=tenants/';

  await cluster.visit(`${view}acme/`, async (page) => {
    await page.getByText("--pattern 'tenants/*/'").waitFor();
    await button(page, "Create index and sort").click();
    await shows(page, named("a", "B", "c"));
    const index = (await listIndexes()).find(({ segments }) => segments === 2);
    assert.deepEqual(index?.fields, ["each(/tags)", "nocase(/name)"]);

    await page.goto(`${cluster.url}${view}zeta/&order=desc`);
    await shows(page, named("c", "B", "a"));
    await button(page, "Export").click();
    await button(page, "Export 3 keys").waitFor();
  });
});

test("ignoring case applies to the table, live mode, the commands and the deletion", async () => {
  await kv.batchPut(new Map(["ada", "Ada", "bob"].map((name, n) => [`people/${n}`, { name }])));

  await cluster.visit("#/keys?prefix=people/&where=name=ada&live=yes", async (page) => {
    await shows(page, named("0"));
    await button(page, "Options").click();
    await page.getByRole("group", { name: "Ignore case in" }).getByLabel("name").check();
    await page.keyboard.press("Escape");
    await shows(page, named("0", "1"));

    const matches = named("0", "1", "3");
    await kv.put("people/3", { name: "ADA" });
    await shows(page, matches);
    await assertCommandLists(page, matches);

    await button(page, "Export").click();
    await button(page, "Export 3 keys").waitFor();
    await assertCommandLists(page.getByRole("dialog"), matches);
    await page.reload();

    await button(page, "Delete…").click();
    await page.getByRole("dialog").getByText("ignoring case in name").waitFor();
    await button(page, "Delete 3 keys").click();
    await page.getByText("Deleted 3 keys").waitFor();
    await page.reload();

    await button(page, "Remove name=ada").click();
    await shows(page, named("2"));
    assert.doesNotMatch(page.url(), /nocase/);
  });
});

test("a chosen index is used and counted, or its error is shown", async () => {
  await createIndex("by-tag", "orders/", "each(tags)");
  const view = '#/keys?prefix=orders/&where=tags contains "new"';

  await cluster.visit(view, async (page) => {
    await button(page, "Options").click();
    await page.getByLabel("Index", { exact: true }).selectOption("by-tag");
    await page.reload();
    await page.getByText("Used index by-tag").waitFor();
    await page.getByText(/Examined \d+ documents and \d+ index entries/).waitFor();
    await page.getByText("--index by-tag").waitFor();
    await button(page, "Next page").click();
    await shows(page, ORDERS.slice(100, 200));

    await page.goto(`${cluster.url}#/indexes`);
    await page.getByRole("row", { name: /by-tag .*Ready [\d.]+ \w*B [1-9]\d* \d{4}-/ }).waitFor();

    for (const unusable of ["index=dropped", "index=by-tag&sort=other"]) {
      await page.goto(`${cluster.url}${view}&${unusable}`);
      await page.getByText("FAILED_PRECONDITION").waitFor();
      await button(page, "Remove the choice of index").click();
      await page.getByText("FAILED_PRECONDITION").waitFor({ state: "detached" });
    }
  });
});

test("live mode keeps a sorted page in order", async () => {
  await createIndex("by-score", "players/", "score");
  await kv.batchPut(new Map(["a", "b"].map((name, score) => [`players/${name}`, { score }])));

  await cluster.visit("#/keys?prefix=players/&sort=score&live=yes", async (page) => {
    await page.getByText("Following changes").waitFor();
    await shows(page, [{ name: "a" }, { name: "b" }]);
    await kv.put("players/a", { score: 9 });
    await shows(page, [{ name: "b" }, { name: "a" }]);
  });
});

test("array fields are suggested whole, and tested with contains", async () => {
  await kv.put("arrays/a", {
    n: 1,
    tags: ["1", "2"],
    grid: [[1], [2]],
    items: [{ id: 1 }, { id: 2 }],
  });
  await kv.put("arrays/b", { n: 2, tags: [], grid: [[1]], items: [{ id: 1 }] });

  await cluster.visit("#/keys?prefix=arrays/", async (page) => {
    for (const [field, value] of Object.entries({ tags: "2", grid: "[2]", items: '{"id":2}' })) {
      await button(page, "Filter by field").click();
      await button(page, field).click();
      await page.keyboard.type(`${value}\n`);
      await shows(page, named("a"));
      await page.getByText("1 matching document").waitFor();
      await page.getByRole("button", { name: `Remove ${field} contains` }).click();
      await shows(page, named("a", "b"));
    }

    await button(page, "Filter by field").click();
    await button(page, "tags").click();
    await button(page, "items.0.id").click();
    await page.getByText("tests one position").waitFor();
    assert.equal(await page.getByLabel("Operator").inputValue(), "=");
    await page.getByLabel("Field", { exact: true }).fill("tags=2");
    await page.getByText("This field is an array").waitFor();
    await button(page, "Cancel").click();

    await button(page, "Options").click();
    await page.locator("datalist option[value=n]").waitFor({ state: "attached" });
    assert.equal(await page.locator("datalist option[value^=tags]").count(), 0);
    await page.keyboard.press("Escape");

    await button(page, "Columns").click();
    await page.getByRole("checkbox", { name: "tags", exact: true }).check();
    await page.getByRole("cell", { name: /^\[\s*"1"\s*,\s*"2"/ }).waitFor();
  });
});

test("a search with several pages shows the total of its matches", async () => {
  await kv.batchPut(new Map(ORDERS.map(({ name, ...order }) => [`counted/${name}`, order])));
  await kv.put("counted/old", { tags: ["old"] });

  await cluster.visit("#/keys?prefix=counted/&where=tags contains new", async (page) => {
    await page.getByText("250 matches in total").waitFor();
    await button(page, "Live").click();
    await kv.delete("counted/1249");
    await page.getByText("249 matches in total").waitFor();
    await kv.delete("counted/1248");
    await page.getByText("248 matches in total").waitFor();

    await page.goto(`${cluster.url}#/keys?prefix=counted/&search=0&match=contains`);
    const total = ORDERS.filter(({ name }) => name.includes("0")).length;
    await page.getByText(`${total} matches in total`).waitFor();
  });
});

test("membership tests filter the table, the export and the deletion", async () => {
  await kv.batchPut(new Map(ORDERS.map(({ name, ...order }) => [`copies/${name}`, order])));
  const gifts = ORDERS.filter(({ tags }) => tags.includes("gift"));
  const unsent = gifts.filter(({ status }) => status !== "sent");

  await cluster.visit("#/keys?prefix=copies/", async (page) => {
    await button(page, "Filter by field").click();
    await page.getByLabel("Operator").selectOption("contains");
    await button(page, "tags").click();
    await page.keyboard.type("gift\n");
    await shows(page, gifts);
    await page.getByText("No index used").waitFor();

    await button(page, "Filter by field").click();
    await page.keyboard.type("status");
    await page.getByLabel("Operator").selectOption("in");
    await page.getByLabel("Value").fill("[open");
    await button(page, "Apply filter").click();
    await page.getByText("Enter a JSON array").waitFor();
    await assertAccessible(page);
    await page.getByLabel("Value").fill('["open","paid"]');
    await button(page, "Apply filter").click();
    await shows(page, unsent);

    await button(page, "Export").click();
    const download = page.waitForEvent("download");
    await button(page, `Export ${unsent.length} keys`).click();
    assert.deepEqual(
      (await readFile(await (await download).path(), "utf8")).match(/(?<=copies\/)\d+/g),
      unsent.map(({ name }) => name),
    );
    await page.reload();

    await button(page, "Delete…").click();
    await button(page, `Delete ${unsent.length} keys`).click();
    await page.getByText(`Deleted ${unsent.length} keys`).waitFor();
    assert.equal(await kv.count({ prefix: "copies/" }), ORDERS.length - unsent.length);
  });
});

test("other users see their indexes and the missing command, but cannot change them", async () => {
  await createIndex("by-status-total", "orders/", "status,total");
  await createIndex("by-score", "players/", "score");

  await cluster.visit(
    "#/indexes",
    async (page) => {
      await page.getByRole("rowheader", { name: "by-status-total", exact: true }).waitFor();
      assert.equal(await page.getByText("by-score").count(), 0);
      assert.equal(await page.getByRole("button", { name: /New index|Drop/ }).count(), 0);

      await page.goto(`${cluster.url}#/keys?prefix=orders/&sort=tags.0`);
      await page.getByText("Ask an administrator to run this command").waitFor();
      assert.equal(await button(page, "Create index and sort").count(), 0);

      await page.goto(`${cluster.url}#/keys?sort=total`);
      await page.getByText("Sorting needs the permission").waitFor();
      await button(page, "Remove the sort by total").click();
      await page.getByText("100 documents on this page").waitFor();
    },
    { as: "prefix" },
  );
});
