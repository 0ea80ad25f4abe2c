// Tests the cluster map, the shard list and the node page on five nodes.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import type { Page } from "playwright-core";

import { preferredLeader } from "../src/topology/placement.js";
import { assertAccessible, eventually, serve, startCluster, tabTo } from "./support/index.js";

const SHARDS = 6;
const cluster = await startCluster({
  nodes: 5,
  auth: true,
  zones: true,
  settings: { "kvstore.hash-ring.shards": SHARDS },
});
after(() => cluster.stop());
before(() =>
  cluster.kv.batchPut(
    new Map(Array.from({ length: 300 }, (_, id) => [`users/${1001 + id}`, { id }])),
  ),
);
const { admin } = cluster;

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const card = (page: Page, id: string) => page.getByRole("article", { name: `Node ${id}` });
const listShards = async () => (await admin.listShards({})).shards;
const replicasOn = async (id: string) =>
  (await listShards()).filter(({ replicas }) => replicas.includes(id));
const settled = async () =>
  (await admin.listNodes({})).nodes.every(({ moving }) => moving === 0) &&
  (await listShards()).every((shard) => !shard.change && shard.leader === preferredLeader(shard));

// The initial placement does not know the zones, so replicas move until each shard spans all three.
before(() =>
  eventually(async () => {
    const zoneOf = (id: string) => cluster.node(id).settings["kvstore.node.zone"];
    const shards = await listShards();
    return shards.every(({ replicas }) => new Set(replicas.map(zoneOf)).size === 3) && settled();
  }),
);

test("an observer selects a shard by keyboard, and sees no actions", () =>
  cluster.visit(
    "#/cluster",
    async (page) => {
      await page
        .locator("section", { hasText: "eu-west-1a" })
        .getByRole("article", { name: "Node n4" })
        .waitFor();
      await card(page, "n5").getByRole("progressbar", { name: "Disk used" }).waitFor();
      const shard = (await replicasOn("n1"))[1] ?? assert.fail("n1 needs two replicas");
      await page.getByRole("heading", { level: 1 }).focus();
      await tabTo(page, "n1");
      for (const key of ["Tab", "ArrowRight", "Enter"]) {
        await page.keyboard.press(key);
      }
      await page.waitForURL(new RegExp(`shard=${shard.id}$`));
      for (const id of shard.replicas) {
        await card(page, id)
          .getByRole("button", { pressed: true, name: `Shard #${shard.id},` })
          .waitFor();
      }
      assert.equal(await page.locator(".replica[aria-pressed=true]").count(), 3);
      assert.equal(
        await page.getByRole("button", { name: /Cordon|Drain|Check|Move|Leader zones/ }).count(),
        0,
      );
      await page.goto(`${cluster.url}#/node?id=n4&tab=settings`);
      await page.getByRole("heading", { name: "Operations" }).waitFor();
      assert.equal(await page.getByRole("link", { name: /Settings|Slowest/ }).count(), 0);
    },
    { as: "observer" },
  ));

test("a node shows the sizes of shards that it does not store", async (context) => {
  assert.ok((await replicasOn("n5")).length < SHARDS);
  const site = await serve(cluster.node("n5").http);
  context.after(() => site.close());
  await cluster.visit(`${site.url}#/shards?shard=3`, async (page) => {
    await page.locator("tr[aria-current]").getByText("Shard #3").waitFor();
    await eventually(async () => {
      const keys = await page.locator("tbody td:nth-of-type(4)").allInnerTexts();
      const { shards } = await cluster.kv.stats();
      assert.deepEqual(
        keys,
        shards.map(({ keys }) => `${keys}`),
      );
    });
    await assertAccessible(page, "shards");
  });
});

test("another node's page has that node's operations, statistics and settings", async () => {
  for (let n = 0; n < 7; n++) {
    await cluster.fetch(`${cluster.node("n4").http}/api/v1/json/users/1001`);
  }
  await cluster.visit("#/node?id=n4", async (page) => {
    await page.getByRole("row", { name: /^get .* 7$/ }).waitFor();
    await page.getByText("Reads and writes").waitFor();
    await page.locator("canvas").first().waitFor();
    await assertAccessible(page, "node");
    await page.getByRole("link", { name: "Storage engine" }).click();
    await page.getByText("memtable").first().waitFor();
    await assertAccessible(page, "engine");
    await page.getByRole("link", { name: "Slowest calls" }).click();
    await page.getByRole("heading", { name: "Slowest calls of the last hour" }).waitFor();
    await page.getByRole("link", { name: "Settings" }).click();
    await page.getByLabel("Search settings").pressSequentially("node.");
    await page.getByLabel("Hide defaults").check();
    await page.reload();
    await page.getByRole("row", { name: "kvstore.node.id n4" }).waitFor();
    assert.equal(await page.getByRole("row", { name: /server.port|node.weight/ }).count(), 0);
    await assertAccessible(page, "settings");
  });
});

/**
 * Waits until the page shows the server's verdict on the check in `url`, and lists all results. The
 * check need not pass, because an election on a busy machine makes it inconclusive.
 */
async function expectResults(page: Page, url: string): Promise<void> {
  const request = { node: "n1", id: BigInt(`0x${/check=n1:(\w+)/.exec(url)?.[1]}`) };
  await eventually(async () => (await admin.getCheck(request)).done, 120_000);
  const { groups } = await admin.getCheck(request);
  const passed = groups.filter(({ result }) => result === "consistent").length;
  await page
    .getByText(
      passed === groups.length
        ? "Check passed"
        : `0 failed, ${groups.length - passed} inconclusive`,
    )
    .waitFor();
  if (passed > 0) {
    await button(page, "All results").click();
  }
}

test("a check's results survive navigation and a reload", () =>
  cluster.visit("#/cluster", async (page) => {
    const groups = page.getByRole("group", { name: "Check results" }).getByRole("rowheader");
    await button(page, "Check consistency").click();
    await button(page, "Start check").click();
    await page.waitForURL(/check=n1:/);
    const all = page.url();
    await page.getByRole("link", { name: "Shards", exact: true }).click();
    await page.reload();
    await expectResults(page, all);
    assert.equal(await groups.count(), SHARDS + 1);

    await button(page, "Actions for shard #0").click();
    await page.getByRole("menuitem", { name: "Check shard" }).click();
    await button(page, "Start check").click();
    await page.getByText("Shard #0, coordinated by n1").waitFor();
    await expectResults(page, page.url());
    assert.deepEqual(await groups.allInnerTexts(), ["Shard #0"]);

    await page.goto(`${cluster.url}#/cluster?check=n2:1:all`);
    await page.getByText("the node may have restarted").waitFor();
    await button(page, "Hide the check").click();
    await page.getByText("coordinated by").waitFor({ state: "detached" });
  }));

test("a leader moves, and returns as the dialog says", async () => {
  await eventually(settled);
  const leader = async () => (await listShards())[0]?.leader;
  const original = await leader();
  await cluster.visit("#/cluster?shard=0", async (page) => {
    await button(page, "Move leader").click();
    await page.getByText(`returns the leadership to ${original}`).waitFor();
    const [target] = await page.getByLabel("New leader").selectOption({ index: 1 });
    await assertAccessible(page, "move leader");
    await Promise.all([
      eventually(async () => (await leader()) === target),
      page.getByRole("dialog").getByRole("button", { name: "Move leader" }).click(),
    ]);
    await eventually(async () => (await leader()) === original);
  });
});

test("a cordon moves a node's leaders but not its replicas", async () => {
  await eventually(settled);
  const id = (await listShards())[0]?.leader ?? "";
  const replicas = (await replicasOn(id)).length;
  await cluster.visit("#/cluster", async (page) => {
    await button(page, `Cordon ${id}`).click();
    await assertAccessible(page, "cordon");
    await button(page, "Cordon").click();
    await card(page, id).getByText("up, cordoned").waitFor();
    await eventually(async () => (await listShards()).every(({ leader }) => leader !== id));
    assert.equal((await replicasOn(id)).length, replicas);

    const partner = (await replicasOn(id))[0]?.replicas.find((other) => other !== id);
    await button(page, `Cordon ${partner}`).click();
    await button(page, "Cordon").click();
    await page.getByText(`without a quorum, because ${id} is cordoned`).waitFor();
    await button(page, "Cancel").click();

    await button(page, `Uncordon ${id}`).click();
    await button(page, "Uncordon").click();
    await button(page, `Cordon ${id}`).waitFor();
    await eventually(settled);
  });
});

test("a drain empties a node, and undoing it brings replicas back", () =>
  cluster.visit("#/cluster", async (page) => {
    await button(page, "Drain n3").click();
    await page.getByText("n3 is the last node in eu-west-1c").waitFor();
    await button(page, "Cancel").click();
    await button(page, "Drain n5").click();
    await page.getByText(`moves ${(await replicasOn("n5")).length} replicas from n5`).waitFor();
    await button(page, "Drain").click();
    await eventually(async () => (await replicasOn("n5")).length === 0);
    await card(page, "n5").getByText("Drained.").waitFor();
    await assertAccessible(page, "drained");
    await button(page, "Undo drain of n5").click();
    await button(page, "Undo drain").click();
    await eventually(async () => (await replicasOn("n5")).length > 0 && settled());
    await card(page, "n5").getByRole("toolbar").waitFor();
  }));

test("an admin switches the leaders to another zone, and spreads them again", () =>
  cluster.visit("#/cluster", async (page) => {
    const zoneOf = (id: string) => cluster.node(id).settings["kvstore.node.zone"];
    const leadersAreIn = (zone: string) =>
      eventually(async () => (await listShards()).every(({ leader }) => zoneOf(leader) === zone));
    const choose = async (...zones: string[]) => {
      await button(page, "Leader zones").click();
      for (const [position, zone] of zones.entries()) {
        await page.getByLabel(`Zone ${position + 1}`, { exact: true }).selectOption(zone);
      }
      await assertAccessible(page, "leader zones");
      await button(page, "Move leaders").click();
    };

    await choose("eu-west-1a", "eu-west-1b");
    await page.getByRole("heading", { name: "eu-west-1a Leader zone 1" }).waitFor();
    await leadersAreIn("eu-west-1a");

    await choose("eu-west-1b");
    await page.getByRole("heading", { name: "eu-west-1a Leader zone 2" }).waitFor();
    await leadersAreIn("eu-west-1b");

    await choose("");
    await page.getByText("Leader zone 1").waitFor({ state: "detached" });
    assert.equal((await admin.getClusterSettings({})).settings?.leaderZones, undefined);
    await eventually(settled);
  }));

test("a node that is down says why details are missing, and a check does not pass", () =>
  cluster.visit("#/node?id=n4", async (page) => {
    await page.getByText("Uptime").waitFor();
    await cluster.node("n4").kill();
    await page.getByText("Details are unavailable: n4 is down").waitFor();
    assert.equal(await page.getByText("Uptime").count(), 0);
    await assertAccessible(page, "node down");
    await page.getByRole("button", { name: "follower, down" }).first().click();
    await page.getByText("replica down").waitFor();
    await button(page, "Check shard").click();
    await button(page, "Start check").click();
    await page.getByText("0 failed, 1 inconclusive").waitFor();
    await assertAccessible(page, "map down");
  }));
