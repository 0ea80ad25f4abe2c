// Takes the screenshots for the docs: node build/screenshots.js FOLDER [SECONDS_OF_LOAD]

import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { eventually, seed, startCluster, startLoad } from "./support/index.js";

const [folder = "screenshots", seconds = "305"] = process.argv.slice(2);

/** Each screenshot's URL, and an element that appears once the page has its data. */
const SHOTS: Record<string, readonly [string, string]> = {
  overview: ["#/", "canvas"],
  metrics: ["#/metrics", "canvas"],
  browse: ["#/keys?prefix=users/", "text=Ada Berg"],
  document: ["#/document?key=users/1001", ".cm-content"],
  cluster: ["#/cluster", "progress"],
};

const cluster = await startCluster({ nodes: 5, auth: true, zones: true, backups: true });
await seed(cluster);
const stopLoad = startLoad(cluster, 25);
try {
  await cluster.admin.updateClusterSettings({ backups: { everySeconds: 3_600, keepLast: 24 } });
  // By default, the load fills the charts' five-minute range.
  await sleep(1_000 * Number(seconds));
  await cluster.visit("", async (page) => {
    for (const [name, [hash, ready]] of Object.entries(SHOTS)) {
      await page.goto(cluster.url + hash);
      await page.locator("main").locator(ready).first().waitFor();
      await eventually(async () => (await page.locator(".loading").count()) === 0);
      // Counts and other details arrive after the main content.
      await sleep(1_000);
      await page.screenshot({ path: join(folder, `${name}.png`) });
    }
  });
} finally {
  await stopLoad();
  await cluster.stop();
}
