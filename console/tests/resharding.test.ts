// Changing the shard count, on a cluster that has a node without replicas.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { create } from "@bufbuild/protobuf";
import type { Page } from "playwright-core";

import {
  GetClusterHealthResponseSchema,
  PredictSplitResponseSchema,
} from "../gen/kvstore/admin/v1/admin_pb.js";
import { stub } from "./support/history.js";
import { assertAccessible, MARKUP, startCluster } from "./support/index.js";

const cluster = await startCluster({
  nodes: 2,
  join: true,
  auth: true,
  settings: { "kvstore.hash-ring.replication-factor": 1, "kvstore.cluster.move-rate": "100KB" },
});
after(() => cluster.stop());

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });

async function enterCount(page: Page, shards: number): Promise<void> {
  await button(page, "Change shard count…").click();
  await page.getByLabel("Number of shards").fill(`${shards}`);
}

test("the map explains a node without replicas", () =>
  cluster.visit("#/cluster", (page) =>
    page.getByText(/No replicas, because.*kvstore cluster split/).waitFor(),
  ));

test("an administrator raises and lowers the shard count", () =>
  cluster.visit("#/shards", async (page) => {
    await cluster.kv.put("kept", 1);
    await enterCount(page, 4097);
    await page.getByText("from 1 to 4,096").waitFor();
    assert.ok(await button(page, "Start resharding").isDisabled());

    await page.getByLabel("Number of shards").fill("4");
    await button(page, "Dry run").click();
    const disk = page.getByRole("row", { name: /n2.*Yes/ });
    await disk.waitFor();
    await assertAccessible(page);
    await page.getByLabel("Number of shards").fill("3");
    await disk.waitFor({ state: "hidden" });
    await button(page, "Start resharding").click();
    await page.getByText("stored in 3 shards").waitFor();

    await enterCount(page, 2);
    await button(page, "Start resharding").click();
    await page.getByText("stored in 2 shards").waitFor();
    assert.equal((await cluster.kv.get("kept"))?.text, "1");
  }));

test("an administrator follows a resharding and cancels it", () =>
  cluster.visit("#/shards", async (page) => {
    // At the configured rate, this takes longer to copy than the test takes to cancel.
    for (let n = 0; n < 100; n++) {
      await cluster.kv.put(`large/${n}`, "x".repeat(100_000));
    }
    await enterCount(page, 5);
    await button(page, "Start resharding").click();
    await page.getByText("copied into 5 shards").waitFor();
    await page.getByRole("progressbar", { name: "Resharding" }).waitFor();

    await button(page, "Stop resharding…").click();
    await button(page, "Stop and erase the copies").click();
    await page.getByText("cancelled: an operator requested it").waitFor();
  }));

test("a recommendation opens the dialog, and too little disk space prevents the start", () =>
  cluster.visit("#/shards", async (page) => {
    const recommendation = { shards: 7, reason: MARKUP };
    const disks = [{ node: "n1", neededBytes: 2048n, spareBytes: 1024n }];
    await stub(
      page,
      GetClusterHealthResponseSchema,
      create(GetClusterHealthResponseSchema, { recommendation }),
    );
    await stub(
      page,
      PredictSplitResponseSchema,
      create(PredictSplitResponseSchema, { disks, obstacle: "n1 lacks space" }),
    );

    await page.getByText(MARKUP).waitFor();
    await button(page, "Review…").click();
    await page.getByText("kvstore cluster split --shards 7").waitFor();
    await button(page, "Dry run").click();
    await page.getByRole("row", { name: /n1.*No/ }).waitFor();
    assert.ok(await button(page, "Start resharding").isDisabled());
    await assertAccessible(page);
  }));

test("an observer sees the progress, but can neither start nor cancel", () =>
  cluster.visit(
    "#/shards",
    async (page) => {
      const resharding = { shards: 1, phase: "copying", progress: 0.42, detail: MARKUP };
      await stub(
        page,
        GetClusterHealthResponseSchema,
        create(GetClusterHealthResponseSchema, { resharding }),
      );

      await page.getByText("42 %").waitFor();
      await page.getByText(MARKUP).waitFor();
      assert.equal(await page.getByRole("button", { name: /resharding|shard count/ }).count(), 0);
      await assertAccessible(page);
    },
    { as: "observer" },
  ));

test("a stalled resharding shows its cause", () =>
  cluster.visit("#/shards", async (page) => {
    const resharding = { shards: 1, stallCause: MARKUP };
    await stub(
      page,
      GetClusterHealthResponseSchema,
      create(GetClusterHealthResponseSchema, { resharding }),
    );

    await page.getByText(`Stalled: ${MARKUP}`).waitFor();
  }));
