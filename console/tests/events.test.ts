// The events page, and continuous backup, which undoes a range delete.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { create } from "@bufbuild/protobuf";
import type { Page } from "playwright-core";

import {
  GetContinuousBackupResponseSchema,
  ListEventsResponseSchema,
} from "../gen/kvstore/admin/v1/admin_pb.js";
import { isDestructive } from "../src/events/destructive.js";
import { deletedNothing, scopeOf } from "../src/events/scope.js";
import { stub } from "./support/history.js";
import { assertAccessible, eventually, MARKUP, startCluster } from "./support/index.js";

const cluster = await startCluster({ auth: true, backups: true });
after(() => cluster.stop());

/** Looks like an option, and needs quoting in a shell and escaping in HTML. */
const PREFIX = `-it's $HOME ${MARKUP}/`;

const button = (page: Page, name: string) => page.getByRole("button", { name });

test("without continuous backup, the undo command restores a range from the last backup before it", async (context) => {
  const own = await startCluster({ backups: true });
  context.after(() => own.stop());
  for (const key of ["log/1", "log/2", "log/3"]) {
    await own.cli("backup", "schedule", "--now");
    await own.kv.put(key, 1);
  }
  await own.cli("backup", "schedule", "--now");
  const [before] = (await own.admin.listBackups({})).backups;
  await own.kv.delete("log/1");
  await own.cli("delete", "--start=log/2", "--end=log/4", "--yes");
  await own.cli("backup", "schedule", "--now");

  await own.visit("#/events?kind=range_delete", async (page) => {
    await button(page, "Undo").click();
    const time = new Date(Math.round(1000 * (before?.startedSeconds ?? 0))).toISOString();
    await page.getByText(`The newest backup before the delete is from ${time}`).waitFor();
    const command = await page.getByText("kvstore backup restore").innerText();
    await own.shell(command.replace("--dry-run", ""));
  });
  assert.equal(await own.kv.get("log/1"), undefined);
  assert.deepEqual(
    [(await own.kv.get("log/2"))?.text, (await own.kv.get("log/3"))?.text],
    ["1", "1"],
  );
});

test("the commands on the pages enable continuous backup and undo a range delete", () =>
  cluster.visit("#/backups", async (page) => {
    await cluster.kv.put(`${PREFIX}1`, "Ada");
    await button(page, "Enable continuous backup").click();
    await page.getByLabel("Interval").fill("1s");
    await page.getByLabel("Retention").fill("1h");
    await cluster.shell(await page.getByText("--continuous 1h").innerText());
    await button(page, "Cancel").click();
    await eventually(
      async () => (await cluster.maintenance.getContinuousBackup({})).windows.length > 0,
    );
    await cluster.kv.deleteRange({ prefix: PREFIX });
    const { events } = await cluster.maintenance.listEvents({ kinds: ["range_delete"] });
    const timeMs = events[0]?.timeMs ?? assert.fail("the delete was not recorded");
    await eventually(async () =>
      (await cluster.maintenance.getContinuousBackup({})).windows.some((w) => w.lastMs >= timeMs),
    );

    await page.getByRole("link", { name: "Events" }).click();
    await page.getByLabel("Kind").selectOption("Range delete");
    await page
      .getByRole("row", { name: "grace" })
      .getByText(new Date(Number(timeMs)).toISOString())
      .waitFor();
    await cluster.shell(await page.getByText("kvstore events --kind").innerText());
    await button(page, "Undo").click();
    const command = await page.getByText("kvstore backup restore").innerText();
    await assertAccessible(page);
    await cluster.shell(command);
    assert.equal(await cluster.kv.get(`${PREFIX}1`), undefined);
    await cluster.shell(command.replace("--dry-run", ""));
    assert.equal((await cluster.kv.get(`${PREFIX}1`))?.text, '"Ada"');

    await page.getByRole("link", { name: "Open Backups" }).click();
    await page.getByText("The newest restore point is").waitFor();
    await button(page, "Edit schedule").click();
    await page.getByLabel("Back up on a schedule").uncheck();
    await page.getByText("also disables continuous backup").waitFor();
    await button(page, "Remove schedule").click();
    await page.getByText("Disabled", { exact: true }).waitFor();

    await cluster.cli("backup", "schedule", "--every", "1d");
    await page.reload();
    await button(page, "Enable continuous backup").click();
    await cluster.shell(await page.getByText("schedule --continuous 7d").innerText());
    assert.equal((await cluster.admin.listBackups({})).schedule?.everySeconds, 86_400);
  }));

test("an observer sees a range delete without its user, keys or undo command", () =>
  cluster.visit(
    "#/events?kind=range_delete",
    async (page) => {
      await page.getByRole("cell", { name: "Range delete", exact: true }).waitFor();
      assert.doesNotMatch(await page.locator("main").innerText(), /grace|HOME|Undo/);
    },
    { as: "observer" },
  ));

test("only a range that a restore can select exactly has an undo command", () => {
  assert.deepEqual(scopeOf({ prefix: "a b/" }), { options: ["--prefix='a b/'"] });
  assert.deepEqual(scopeOf({ all: "true" }), { options: ["--all"] });
  assert.deepEqual(scopeOf({ start: "a", all: "true" }), { options: ["--start=a"] });
  assert.deepEqual(scopeOf({ prefix: "b", start: "a", end: "bm" }), {
    options: ["--prefix=b", "--end=bm"],
  });
  assert.ok(deletedNothing({ deleted: "0", outcome: "complete" }));
  assert.ok(!deletedNothing({ deleted: "0", outcome: "interrupted" }));
  const truncated = { prefix: `${"é".repeat(256)}...` };
  for (const details of [
    {},
    truncated,
    { end: truncated.prefix },
    { start: "a\n" },
    { prefix: "a\n" },
  ]) {
    assert.ok("obstacle" in scopeOf(details), JSON.stringify(details));
  }
});

test("gaps, errors and an incomplete list are shown, and a delete in a gap gets the point before it", () =>
  cluster.visit("#/backups", async (page) => {
    const windows = [
      { firstMs: 1_000n, lastMs: 61_000n, points: 7n },
      { firstMs: 181_000n, lastMs: 241_000n, points: 7n },
      { firstMs: 421_000n, lastMs: 422_000n, points: 2n },
      { firstMs: 662_000n, lastMs: 663_000n, points: 2n },
    ];
    const status = create(GetContinuousBackupResponseSchema, {
      settings: { retentionSeconds: 3_600, intervalSeconds: 10 },
      windows,
      gaps: [
        { fromMs: 61_000n, untilMs: 181_000n, cause: "the cluster was split" },
        { fromMs: 241_000n, untilMs: 421_000n },
      ],
      archiverError: MARKUP,
      pointBeforeMs: 61_000n,
    });
    await stub(page, GetContinuousBackupResponseSchema, status);
    await page
      .getByRole("row", { name: /Gap.*01:01\.000Z.*03:01\.000Z 2 min.*was split/ })
      .waitFor();
    assert.equal(await page.getByRole("row", { name: /Gap.* [34] min.*Unknown/ }).count(), 2);
    await page.getByRole("alert").getByText(MARKUP).waitFor();
    await assertAccessible(page);

    const list = create(ListEventsResponseSchema, {
      events: [{ timeMs: 90_000n, kind: "range_delete", text: MARKUP, details: { prefix: "a/" } }],
      warning: "n2 did not respond",
    });
    await page.goto(`${cluster.url}#/events`);
    await stub(page, ListEventsResponseSchema, list);
    for (const text of [MARKUP, "n2 did not respond"]) {
      await page.getByText(text).waitFor();
    }
    await button(page, "Undo").click();
    await page.getByText(/newest restore point before the delete.*01:01\.000Z/).waitFor();
  }));

test("only events that remove or overwrite data are destructive", () => {
  const cases: [string, Record<string, string>, boolean][] = [
    ["range_delete", { deleted: "0", outcome: "complete" }, false],
    ["range_delete", { deleted: "0", outcome: "unknown" }, true],
    ["restore", { step: "begun" }, false],
    ["restore", { step: "users" }, true],
    ["restore", { written: "0", deleted: "0", outcome: "complete" }, false],
    ["restore", { written: "0", deleted: "3", outcome: "complete" }, true],
    ["index", { change: "created" }, false],
    ["index", { change: "dropped" }, true],
    ["membership", { change: "joined" }, false],
    ["membership", { change: "lost" }, true],
    ["election", {}, false],
  ];
  for (const [kind, details, expected] of cases) {
    assert.equal(isDestructive({ kind, details }), expected, `${kind} ${JSON.stringify(details)}`);
  }
});

test("a destructive event is labelled, and stays listed after a page of routine events", async () => {
  await cluster.kv.put("precious/1", 1);
  await cluster.kv.deleteRange({ prefix: "precious/" });
  for (let n = 0; n < 210; n++) {
    await cluster.kv.deleteRange({ prefix: "empty/" });
  }
  await cluster.visit("#/events", async (page) => {
    const rows = page.locator("tbody tr");
    const precious = rows.filter({ hasText: /Destructive.*precious/ });
    await page.getByText("Only the newest 200").waitFor();
    await precious.waitFor();
    await page.getByText(/The list has \d+ destructive event/).waitFor();

    await page.getByLabel("Only destructive").click();
    await rows.filter({ hasText: "empty/" }).first().waitFor({ state: "detached" });
    await precious.waitFor();
    await assertAccessible(page);
  });
});
