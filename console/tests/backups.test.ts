// The backups page.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { create, toBinary } from "@bufbuild/protobuf";
import { encodeEnvelope } from "@connectrpc/connect/protocol";
import type { Page } from "playwright-core";

import { ListBackupsResponseSchema } from "../gen/kvstore/admin/v1/admin_pb.js";
import { assertAccessible, eventually, MARKUP, startCluster } from "./support/index.js";

const cluster = await startCluster({ auth: true, backups: true });
after(() => cluster.stop());

const button = (page: Page, name: string) => page.getByRole("button", { name });
const words = (command: string) => command.split(/[\s\\]+/).slice(1);
const run = (command: string) => cluster.cli(...words(command));
const schedule = async () => (await cluster.admin.listBackups({})).schedule;

test("an administrator backs up, and the restore command works", () =>
  cluster.visit("#/backups", async (page) => {
    await cluster.kv.put("users/1", "Ada");
    await page.getByText("No backups yet").waitFor();
    await button(page, "Back up now").click();
    await button(page, "Restore").click();
    await button(page, "One prefix").click();
    await page.getByLabel("Prefix", { exact: true }).fill("users/");
    await assertAccessible(page);
    await cluster.kv.delete("users/1");
    await page.getByText("--newest").waitFor();
    await page.getByLabel("Use the newest data").uncheck();
    await page.getByText("after this backup are not restored").waitFor();
    await run(
      await page
        .getByText(/kvstore backup restore/)
        .filter({ hasText: "--name" })
        .innerText(),
    );
    assert.equal((await cluster.kv.get("users/1"))?.text, '"Ada"');
  }));

test("times are in RFC 3339 and UTC, whatever the browser's time zone", () =>
  cluster.visit(
    "#/backups",
    async (page) => {
      const { backups } = await cluster.admin.listBackups({});
      const started = new Date(1000 * (backups[0]?.startedSeconds ?? 0)).toISOString();
      await page.getByRole("cell", { name: `${started.slice(0, 19)}Z`, exact: true }).waitFor();

      await page.getByRole("link", { name: "Access" }).click();
      await page.getByRole("row", { name: "oncall" }).first().waitFor();
      await page
        .getByRole("cell", { name: /^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ/ })
        .first()
        .waitFor();
    },
    { timezoneId: "Asia/Kolkata" },
  ));

test("continuous backup is enabled, changed and disabled, and restores use its newest point", async (context) => {
  const source = await startCluster({ backups: true });
  context.after(() => source.stop());
  const replacement = await startCluster({ backups: true });
  context.after(() => replacement.stop());
  const status = () => source.maintenance.getContinuousBackup({});

  await source.visit("#/backups", async (page) => {
    const dialog = page.getByRole("dialog");
    const submit = (name: string) => dialog.getByRole("button", { name, exact: true });
    await button(page, "Enable continuous backup").click();
    await page.getByLabel("Interval").fill("6m");
    await page.getByText("from 1s to 5m").waitFor();
    await page.getByLabel("Interval").fill("1s");
    await page.getByText("needs a longer interval").waitFor();
    assert.ok(await submit("Enable").isDisabled());
    await page.getByLabel("Retention").fill("2h");
    await assertAccessible(page);
    await submit("Enable").click();
    await page.getByText("every 1 s while keys change, kept for 2 hours").waitFor();
    await page.getByText("Every 6 hours", { exact: true }).waitFor();

    await eventually(async () => (await status()).windows.length > 0);
    await source.kv.put("late", 1);
    const written = Date.now();
    await eventually(async () => {
      // An idle cluster writes no points.
      await source.kv.put("tick", 1);
      return (await status()).windows.some(({ lastMs }) => lastMs > written + 1_000);
    });
    await page.reload();
    const command = await page.getByText("kvstore backup restore").innerText();
    await page
      .getByRole("button", { name: /^Restore / })
      .first()
      .click();
    assert.equal(await dialog.getByText("kvstore backup restore").innerText(), command);
    await submit("Close").click();
    await replacement.cli(...words(command.replace("NEW_NODE:9090", replacement.node("n1").grpc)));
    assert.equal((await replacement.kv.get("late"))?.text, "1");

    await button(page, "Edit continuous backup").click();
    await page.getByLabel("Retention").fill("1h");
    await page.getByText("deletes the restore points").waitFor();
    await submit("Save").click();
    await page.getByText("every 1 s while keys change, kept for 1 hour").waitFor();

    await button(page, "Edit continuous backup").click();
    await page.getByLabel("Write restore points").uncheck();
    await submit("Disable").click();
    await page.getByText("Disabled", { exact: true }).waitFor();
    assert.equal((await source.admin.listBackups({})).schedule?.everySeconds, 6 * 3_600);
  });
});

test("the schedule is validated, saved and removed", () =>
  cluster.visit("#/backups", async (page) => {
    await button(page, "Set a schedule").click();
    await page.getByLabel("Interval").fill("5s");
    assert.ok(await button(page, "Save schedule").isDisabled());
    await page.getByLabel("Interval").fill("1d");
    await page.getByLabel("Daily").fill("-1");
    assert.ok(await button(page, "Save schedule").isDisabled());
    await page.getByLabel("Daily").fill("7");
    await page.getByText(/deletes up to \d+ of the \d+ scheduled backup/).waitFor();
    await assertAccessible(page);
    const command = await page.getByRole("dialog").getByText("kvstore backup schedule").innerText();
    await page.keyboard.press("Enter");
    await page.getByText("Every day").waitFor();
    const saved = await schedule();
    assert.deepEqual([saved?.everySeconds, saved?.keepDaily, saved?.keepLast], [86_400, 7, 0]);

    await button(page, "Edit schedule").click();
    await page.getByLabel("Back up on a schedule").uncheck();
    await button(page, "Remove schedule").click();
    await page.getByText("No backups are scheduled").waitFor();
    await run(command);
    assert.deepEqual(await schedule(), saved);
  }));

test("progress, failures and unusable backups are shown", () =>
  cluster.visit("#/backups", async (page) => {
    await page.getByText("Latest backup").waitFor();
    const startedSeconds = Date.now() / 1000;
    const response = create(ListBackupsResponseSchema, {
      target: "/mnt/backups",
      total: 2n,
      backups: [
        { name: "broken", startedSeconds, error: "invalid manifest" },
        { name: "staging", startedSeconds, otherCluster: true },
      ],
      running: { node: "n1", startedSeconds, doneBytes: 1n << 20n, totalBytes: 4n << 20n },
      lastFailure: { message: MARKUP, node: "n1", failedSeconds: startedSeconds },
    });
    const body = Buffer.concat([
      encodeEnvelope(0, toBinary(ListBackupsResponseSchema, response)),
      encodeEnvelope(0x80, Buffer.from("grpc-status: 0\r\n")),
    ]);
    await page.route("**/ListBackups", (route) =>
      route.fulfill({ body, contentType: "application/grpc-web+proto" }),
    );
    for (const text of [
      "1.0 MiB of 4.0 MiB",
      MARKUP,
      "Unreadable",
      "Inconsistent",
      "Other cluster",
      "None",
    ]) {
      await page.getByText(text, { exact: true }).waitFor();
    }
    await assertAccessible(page);
  }));

test("an observer sees the schedule, but no list or controls", () =>
  cluster.visit(
    "#/backups",
    async (page) => {
      await cluster.admin.updateClusterSettings({ backups: { everySeconds: 3_600, keepLast: 3 } });
      await page.getByText("Keeps 3 latest").waitFor();
      await page.getByText(/Just now|min ago/).waitFor();
      assert.equal(await page.getByRole("button", { name: /Back up|schedule|Restore/ }).count(), 0);
    },
    { as: "observer" },
  ));

test("without a target, the page explains how to configure one", async (context) => {
  const plain = await startCluster();
  context.after(() => plain.stop());
  await plain.visit("#/backups", async (page) => {
    await page.getByText("No backup target is configured").waitFor();
    assert.equal(await button(page, "Back up now").count(), 0);
    await assertAccessible(page);
  });
});
