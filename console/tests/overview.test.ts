// A three-node cluster in which a node is first slowed down and then killed. The order matters.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { GetMetricsHistoryResponseSchema } from "../gen/kvstore/admin/v1/admin_pb.js";
import { historyOf, stub } from "./support/history.js";
import {
  assertAccessible,
  eventually,
  startCluster,
  type TestNode,
  timeLimit,
} from "./support/index.js";

const cluster = await startCluster({ nodes: 3 });
after(() => cluster.stop());

/** Runs `step` in a loop until the returned function is called. */
function repeat(step: () => Promise<unknown>): () => Promise<void> {
  let stopped = false;
  const loop = (async () => {
    while (!stopped) {
      await step();
    }
  })();
  return () => {
    stopped = true;
    return loop;
  };
}

/** Suspends a node briefly enough that its peers do not consider it down. */
async function stall({ process }: TestNode): Promise<void> {
  process?.kill("SIGSTOP");
  await sleep(600);
  process?.kill("SIGCONT");
  await sleep(100);
}

async function writeThrough({ id, http }: TestNode): Promise<void> {
  const response = await fetch(`${http}/api/v1/json/via/${id}`, { method: "PUT", body: "{}" });
  await response.arrayBuffer();
}

test("an idle cluster is healthy, and its documents are counted exactly", async () => {
  await cluster.kv.batchPut({ a: 1, b: 2, c: 3, d: 4 });
  await cluster.visit("", async (page) => {
    await page.getByText("Any one node can fail without loss of availability").waitFor();
    // An estimate would read "about 4".
    await page.locator(".stat", { hasText: "Documents" }).getByText(/^4$/).waitFor();
    await page.getByRole("slider", { name: "p99 latency by node" }).waitFor();
    await page.getByRole("heading", { name: "Healthy" }).waitFor();
  });
});

test("a slowed node is named with its values", async (context) => {
  const { shards } = await cluster.admin.listShards({});
  const slowed = cluster.node(shards[0]?.leader === "n3" ? "n2" : "n3");
  context.after(repeat(() => stall(slowed)));
  for (const node of [...cluster.nodes, ...cluster.nodes]) {
    context.after(repeat(() => writeThrough(node)));
  }
  await cluster.visit("", async (page) => {
    page.setDefaultTimeout(90_000);
    await page.getByRole("heading", { name: `but ${slowed.id} is degraded` }).waitFor();
    await page.getByText("If one more node fails").waitFor();
    await page
      .getByText(new RegExp(`${slowed.id} is slow.* is \\d.*, compared with \\d`))
      .waitFor();
    const first = page.getByRole("group", { name: "Nodes" }).locator("tbody tr").first();
    await first
      .filter({ hasText: new RegExp(`${slowed.id}.*slow`), has: page.locator("mark") })
      .waitFor();
    await assertAccessible(page);
  });
});

test("a stalling node is found even if all nodes have the same high latency", (context) => {
  context.after(repeat(() => stall(cluster.node("n3"))));
  return cluster.visit("", async (page) => {
    await stub(
      page,
      GetMetricsHistoryResponseSchema,
      historyOf(Array(3).fill({ p99Seconds: 0.6 })),
    );
    await page.getByText(/n3 is slow.\s+Response time is \d/).waitFor({ timeout: 90_000 });
  });
});

test("the node that serves the console reports its own stalls", (context) => {
  context.after(repeat(() => stall(cluster.node("n1"))));
  return cluster.visit("", async (page) => {
    await page.getByText(/n1 is slow.*Process stall time is \d/).waitFor({ timeout: 90_000 });
  });
});

test("slow calls and charts cover all nodes, or the selected node", () =>
  cluster.visit("#/slow", async (page) => {
    const nodes = async () =>
      [...new Set(await page.locator(".node-name").allInnerTexts())].sort().join();
    await eventually(async () => {
      await page.getByRole("button", { name: "Show more" }).click();
      return (await nodes()) === "n1,n2,n3";
    });
    await page.getByRole("combobox", { name: "Node" }).selectOption("n2");
    await eventually(async () => (await nodes()) === "n2");
    await page.getByRole("link", { name: "via/n2" }).first().click();
    assert.match(page.url(), /#\/document\?key=via\/n2$/);

    await page.goto(`${cluster.url}#/metrics`);
    await page.getByRole("button", { name: "Compare nodes" }).click();
    await page
      .getByRole("button", { name: /^n3 \d/ })
      .first()
      .waitFor();
    await page.getByRole("combobox", { name: "Node" }).selectOption("n2");
    await page.getByRole("heading", { name: "Metrics of n2" }).waitFor();
    await page.getByRole("button", { name: /^Writes \d/ }).waitFor();
  }));

test("a killed node is on the overview promptly", () =>
  cluster.visit("", async (page) => {
    await page.getByText("3 of 3").waitFor();
    await page.getByText("n1 is degraded").waitFor({ state: "detached", timeout: 90_000 });
    await cluster.node("n2").kill();
    await page.getByText("n2 is not responding").waitFor({ timeout: timeLimit(5_000) });
    // The remaining nodes elect a new leader.
    await page.getByText("All documents can be read and written, but n2 is down").waitFor();
    await page.getByText("n2 is missing from the rates and latencies").waitFor();
    assert.equal(await page.getByText("n2 is slow").count(), 0);
    await cluster.node("n3").kill();
    await page
      .getByText("No document can be read or written")
      .waitFor({ timeout: timeLimit(5_000) });
  }));
