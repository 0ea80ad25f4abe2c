// Tests that a dialog does not overwrite what another administrator has changed since it opened.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import type { Page } from "playwright-core";

import { click, confirm, startCluster } from "./support/index.js";

const cluster = await startCluster({ backups: true });
after(() => cluster.stop());

const run = (line: string) => cluster.cli(...line.split(" "));

/** Runs `change` behind the open dialog, and asserts that `save` then fails and changes nothing. */
async function assertConflict(page: Page, save: string, change: string, show: string) {
  await page.getByRole("button", { name: save, exact: true }).waitFor();
  await run(change);
  const expected = await run(show);

  await click(page, save);
  await page.getByRole("dialog").getByText("has changed since it was read").waitFor();
  assert.equal(await run(show), expected);
  await click(page, "Cancel");
}

test("the dialog of a history policy", async () => {
  const show = "history enable --prefix config/ --dry-run";
  await run("history enable --prefix config/");
  await cluster.visit("#/history?tab=policies", async (page) => {
    await click(page, "Change the limits for config/");
    await page.getByLabel("Keep for").fill("100d");
    await assertConflict(page, "Save", "history enable --prefix config/ --versions 200", show);

    await page.getByRole("cell", { name: "200", exact: true }).waitFor();
    await click(page, "Change the limits for config/");
    await page.getByLabel("Keep for").fill("100d");
    await confirm(page, "Save");
    assert.match(await run(show), /from 200 versions, 100d/);
  });
});

test("the dialogs of the schedule and of continuous backup", async () => {
  const show = "backup schedule -o json";
  await run("backup schedule --every 7d --keep-last 3 --continuous 1h --yes");
  await cluster.visit("#/backups", async (page) => {
    await click(page, "Edit schedule");
    await page.getByLabel("Interval").fill("6d");
    await assertConflict(page, "Save schedule", "backup schedule --every 7d --keep-last 30", show);

    await click(page, "Edit schedule");
    await page.getByLabel("Interval").fill("6d");
    await confirm(page, "Save schedule");
    assert.equal(JSON.parse(await run(show)).keep.last, 30);

    await click(page, "Edit continuous backup");
    await page.getByLabel("Interval").fill("20s");
    await assertConflict(page, "Save", "backup schedule --continuous 7d", show);
  });
});

test("the dialog of a quota, also after the page has polled the change", async () => {
  await cluster.visit("#/quotas", async (page) => {
    await click(page, "New quota");
    await page.getByLabel("Key pattern").fill("t/*/");
    await page.getByLabel("Maximum keys").fill("2");
    await run("quota set --pattern t/*/ --max-keys 777");
    await page.getByText("777").first().waitFor();
    await assertConflict(page, "Set quota", "quota list", "quota list");
  });
});

test("a new policy first names the tenant that it would block", async () => {
  await run("quota set --prefix full/ --max-bytes 10000");
  await cluster.kv.putText("full/a", "7".repeat(5_500));
  await cluster.visit("#/history?tab=policies", async (page) => {
    await click(page, "Enable history");
    await page.getByLabel("Key prefix", { exact: true }).fill("full/");
    await page.getByText(/blocks writes that add data for 1 tenant: full\//).waitFor();
  });
});
