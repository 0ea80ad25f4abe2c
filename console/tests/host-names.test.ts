// Tests the node's check of host names with the headers that a real browser lets a page send.

import assert from "node:assert/strict";
import { after, test } from "node:test";

import { launch, startCluster } from "./support/index.js";

const cluster = await startCluster();
const browser = await launch();
after(() => Promise.all([browser.close(), cluster.stop()]));

type PageRequest = { method?: string; headers?: Record<string, string> };

/** Returns the status of each request that a page of `host` sends to its own origin. */
async function statusesFrom(host: string, requests: PageRequest[]): Promise<number[]> {
  const origin = cluster.node("n1").http.replace("127.0.0.1", host);
  const page = await browser.newPage();
  await page.goto(`${origin}/actuator/health`);

  return page.evaluate(async (requests) => {
    const statuses = [];
    for (const request of requests) {
      statuses.push((await fetch("/api/v1/json/k", request)).status);
    }
    return statuses;
  }, requests);
}

test("a page can use the node only under a known host name", async () => {
  const requests: PageRequest[] = [
    {},
    { headers: { "user-agent": "node", "accept-language": "", "sec-fetch-mode": "cors" } },
    { method: "DELETE" },
  ];
  await cluster.cli("put", "k", "1");

  assert.deepEqual(await statusesFrom("kvstore.test", requests), [403, 403, 403]);
  assert.equal(await cluster.cli("get", "k"), "1");
  assert.deepEqual(await statusesFrom("127.0.0.1", requests), [200, 200, 200]);
});
