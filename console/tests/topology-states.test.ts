// Tests the cluster pages on a standalone node, and with stubbed responses for states that are too
// brief or too large to set up.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { create, type MessageInitShape } from "@bufbuild/protobuf";
import type { Page } from "playwright-core";

import {
  GetCheckResponseSchema,
  GetClusterHealthResponseSchema,
  InspectNodeResponseSchema,
  ListNodesResponseSchema,
  ListShardsResponseSchema,
  type ShardSchema,
} from "../gen/kvstore/admin/v1/admin_pb.js";
import { stub } from "./support/history.js";
import { assertAccessible, startCluster } from "./support/index.js";

const cluster = await startCluster();
after(() => cluster.stop());

/** Shows a cluster with three replicas per shard, in which shard 0 has the fields of `first`. */
async function stubCluster(
  page: Page,
  size: number,
  length: number,
  first: Omit<MessageInitShape<typeof ShardSchema>, "$typeName"> = {},
) {
  const nodes = Array.from({ length: size }, (_, n) => ({
    id: `n${n + 1}`,
    state: "up",
    zone: `zone-${n % 3}`,
  }));
  const shards = Array.from({ length }, (_, id) => {
    const voters = [0, 1, 2].map((offset) => `n${((id + offset) % size) + 1}`);
    return {
      id,
      leader: voters[0] ?? "",
      voters,
      replicas: voters,
      target: voters,
      ...(id === 0 && first),
    };
  });
  await stub(page, ListNodesResponseSchema, create(ListNodesResponseSchema, { nodes }));
  await stub(page, ListShardsResponseSchema, create(ListShardsResponseSchema, { shards }));
}

test("a standalone node can be checked, but not drained", () =>
  cluster.visit("#/cluster", async (page) => {
    await page.getByText("1 replica, 1 leader").waitFor();
    await page.getByRole("button", { name: "Shard #0, leader" }).click();
    await page.getByRole("button", { name: "Check shard" }).click();
    await page.getByRole("button", { name: "Start check" }).click();
    await page.getByText("Check passed").waitFor();
    assert.equal(await page.getByRole("button", { name: /Drain|Move/ }).count(), 0);
    await assertAccessible(page, "standalone");
    for (const [hash, text] of Object.entries({
      "#/node": "Uptime",
      "#/node?id=n9": "no node with this id",
      "#/shards?shard=3": "no shard #3",
    })) {
      await page.goto(cluster.url + hash);
      await page.getByText(text).waitFor();
    }
  }));

test("the map shows a move", () =>
  cluster.visit("#/cluster", async (page) => {
    const change = { from: "n1", to: "n4", step: "copying", progress: 0.42, secondsLeft: 90 };
    await stubCluster(page, 5, 16, { change });
    await page.getByLabel("Replicas on n1").getByLabel("Shard #0, leader, outgoing").waitFor();
    await page.getByLabel("Replicas on n4").getByLabel("Shard #0, learner, incoming").waitFor();
    await page.getByText("42 %, 1 min 30 s left").waitFor();
    await assertAccessible(page, "move");
  }));

test("the map shows each link, and a node behind a broken link is not down", () =>
  cluster.visit("#/cluster", async (page) => {
    const up = (peer: string) => ({ peer, state: "up", roundTripSeconds: 0.002 });
    const slow = { peer: "n2", state: "slow", roundTripSeconds: 0.3 };
    const nodes = [
      { id: "n1", reachable: true, links: [{ peer: "n2", state: "down" }, up("n3")] },
      { id: "n2", reachable: false },
      { id: "n3", reachable: true, links: [up("n1"), slow] },
    ];
    const health = create(GetClusterHealthResponseSchema, { nodes });
    await stub(page, GetClusterHealthResponseSchema, health);
    await stubCluster(page, 3, 4);

    for (const name of [/^n1 – down 2.*ms$/, /^n2 not reported/, /^n3 .* slow, 300\sms –$/]) {
      await page.getByRole("row", { name }).waitFor();
    }
    await assertAccessible(page, "links");

    await page.goto(`${cluster.url}#/`);
    await page.getByText("The link n1 ↔ n2 is down.").waitFor();
    assert.equal(await page.getByText("n2 is not responding").count(), 0);
  }));

test("with 50 nodes and 1,024 shards, chips, tab stops and rows are bounded", () =>
  cluster.visit("#/cluster?shard=1023", async (page) => {
    await stubCluster(page, 50, 1024);
    await page.locator(".shard-selection").waitFor();
    assert.equal(await page.locator(".replica[aria-pressed=true]").count(), 3);
    assert.equal(await page.locator("button.replica:not([tabindex='-1'])").count(), 50);
    assert.ok((await page.locator("button.replica").count()) < 3 * 1024);
    await page.goto(`${cluster.url}#/shards?shard=1023`);
    await page.locator("tr[aria-current]").getByText("Shard #1023").waitFor();
    await page.getByRole("link", { name: "Previous" }).click();
    await page.getByText("Page 31 of 32").waitFor();
  }));

test("a failed check names the faulty replica, and a node's page shows its alarms", () =>
  cluster.visit("#/shards?check=n1:1:all", async (page) => {
    const replicas = [
      { node: "n1", result: "ok" },
      { node: "n2", result: "diverged", replacing: true },
    ];
    await stub(
      page,
      GetCheckResponseSchema,
      create(GetCheckResponseSchema, {
        done: true,
        groups: [{ result: "consistent" }, { shard: 0, result: "diverged", replicas }],
      }),
    );
    const alarm = {
      name: "diverged",
      severity: "warn",
      text: "a replica differed",
      remedy: "check again",
    };
    await stub(
      page,
      InspectNodeResponseSchema,
      create(InspectNodeResponseSchema, { status: { node: "n2", ready: true, alarms: [alarm] } }),
    );
    await stubCluster(page, 3, 1);
    await page.getByText("1 failed, 0 inconclusive, 1 consistent").waitFor();
    await page.getByText("n2: diverged, being replaced").waitFor();
    await page.goto(`${cluster.url}#/node?id=n2`);
    await page.getByText("n2: a replica differed").waitFor();
    await page.getByRole("button", { name: "Drain n2" }).click();
    await page.getByText("Only 2 nodes would remain").waitFor();
  }));
