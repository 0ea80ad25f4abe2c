// The countdown to the automatic split, on a cluster that has outgrown its replication factor.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { GetClusterHealthResponseSchema } from "../gen/kvstore/admin/v1/admin_pb.js";
import { stub } from "./support/history.js";
import { assertAccessible, MARKUP, startCluster } from "./support/index.js";

const cluster = await startCluster({
  nodes: 2,
  join: true,
  auth: true,
  settings: {
    "kvstore.hash-ring.replication-factor": 1,
    "kvstore.hash-ring.split": "auto",
    "kvstore.hash-ring.shards": 16,
    "kvstore.hash-ring.key-group-segments": 1,
  },
});
after(() => cluster.stop());

test("an administrator predicts the shard sizes and postpones the split", () =>
  cluster.visit("#/cluster", async (page) => {
    const click = (name: string) => page.getByRole("button", { name, exact: true }).click();
    let predictions = 0;
    page.on("request", (request) => {
      predictions += Number(request.url().endsWith("/PredictSplit"));
    });
    // All keys are in one key group, and therefore in one shard.
    await Promise.all(Array.from({ length: 200 }, (_, n) => cluster.kv.put(`users/${n}`, n)));
    await page.getByText(/split into 16 shards begins in (29|30) min/).waitFor();
    await click("Review or postpone…");
    await page.getByLabel("Postpone for").fill("367d");
    await page.getByText("at most 366d").waitFor();
    await page.getByLabel("Postpone for").fill("36h");
    assert.equal(predictions, 0);
    await click("Predict shard sizes");
    await page.getByRole("row", { name: /200.*100 %/ }).waitFor();
    await page.locator("dialog .notice.tone-warn").waitFor();
    await assertAccessible(page);
    const command = await page.getByText("kvstore cluster split --postpone").innerText();
    await click("Postpone");
    await page.locator(".notice", { hasText: /postponed.*1 day 1[12] hours/ }).waitFor();

    await click("Review or postpone…");
    await page.getByLabel("Postpone for").fill("0");
    await click("Remove postponement");
    await page.getByText("shards begins in").first().waitFor();
    await cluster.cli(...command.split(" ").slice(1));
    await page.locator(".notice", { hasText: /postponed.*1 day 1[12] hours/ }).waitFor();
  }));

test("an observer sees the split on the overview, and what it waits for", () =>
  cluster.visit(
    "",
    async (page) => {
      await page.getByText("more nodes than replicas").waitFor();
      await page.locator(".split-effects li").first().waitFor();
      assert.equal(await page.getByRole("button", { name: "postpone" }).count(), 0);
      const health = create(GetClusterHealthResponseSchema, {
        pendingSplit: { waitingFor: MARKUP },
      });
      await stub(page, GetClusterHealthResponseSchema, health);
      await page.getByText("The automatic split is pending.").waitFor();
      await page.getByText(MARKUP).waitFor();
    },
    { as: "observer" },
  ));
