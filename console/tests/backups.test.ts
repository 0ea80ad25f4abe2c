// The backups page.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { create, toBinary } from "@bufbuild/protobuf";
import { encodeEnvelope } from "@connectrpc/connect/protocol";
import type { Page } from "playwright-core";

import { ListBackupsResponseSchema } from "../gen/kvstore/admin/v1/admin_pb.js";
import { assertAccessible, MARKUP, startCluster } from "./support/index.js";

const cluster = await startCluster({ auth: true, backups: true });
after(() => cluster.stop());

const button = (page: Page, name: string) => page.getByRole("button", { name });
const run = (command: string) => cluster.cli(...command.split(/[\s\\]+/).slice(1));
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
    await run(await page.getByText("kvstore backup restore").innerText());
    assert.equal((await cluster.kv.get("users/1"))?.text, '"Ada"');
  }));

test("the schedule is validated, saved and removed", () =>
  cluster.visit("#/backups", async (page) => {
    await button(page, "Set a schedule").click();
    await page.getByLabel("Interval").fill("5s");
    assert.ok(await button(page, "Save schedule").isDisabled());
    await page.getByLabel("Interval").fill("1d");
    await page.getByLabel("Daily").fill("-1");
    assert.ok(await button(page, "Save schedule").isDisabled());
    await page.getByLabel("Daily").fill("7");
    await page.getByText("deletes the others").waitFor();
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
