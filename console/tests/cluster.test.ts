// Tests a three-node cluster in which one node is killed. Also takes the screenshots on request.

import assert from "node:assert/strict";
import type { ChildProcess } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";

import type { Browser, Page } from "playwright-core";

import { launch, visit } from "./browser.js";
import { end, freePorts, start, waitUntilReady } from "./nodes.js";
import { type Site, serve } from "./site.js";

const SCREENSHOTS = process.env.SCREENSHOTS;

let directory: string;
let nodes: ChildProcess[] = [];
let site: Site;
let browser: Browser;

before(async () => {
  directory = await mkdtemp(join(tmpdir(), "kvstore-console-"));
  const ids = ["n1", "n2", "n3"];
  const ports = await freePorts(6);
  const members = ids.map((id, index) => `${id}=127.0.0.1:${ports[index + 3]}`).join();
  nodes = ids.map((id, i) =>
    start(directory, {
      "server.port": ports[i] as number,
      "kvstore.grpc.port": ports[i + 3] as number,
      "kvstore.node.id": id,
      "kvstore.cluster.members": members,
      "kvstore.storage.data-dir": join(directory, id),
    }),
  );
  const url = `http://127.0.0.1:${ports[0]}`;
  await waitUntilReady(url);
  const documents = {
    "config/theme": '{"colour": "green"}',
    "orders/2026/1": '{"total": 12.50}',
    "user/ada":
      '{"name": "Ada", "balance": 12345678901234567890, "rate": 1.0, "tags": ["early", true]}',
    "user/grace": '{"name": "Grace"}',
  };
  const answer = await fetch(`${url}/api/v1/kv/batch`, {
    method: "POST",
    body: JSON.stringify(documents),
  });
  assert.ok(answer.ok, await answer.text());
  site = await serve(url);
  browser = await launch();
});

after(async () => {
  await browser?.close();
  site?.server.close();
  site?.server.closeAllConnections();
  await end(nodes);
  await rm(directory, { recursive: true, force: true });
});

async function screenshot(page: Page, name: string): Promise<void> {
  if (SCREENSHOTS) {
    await page.screenshot({ path: join(SCREENSHOTS, `${name}.png`) });
  }
}

test("a killed node is on the overview within 5 s", () =>
  visit(
    browser,
    site.url,
    async (page) => {
      await page.getByText("Any one node can fail without loss of availability").waitFor();
      // An estimate would read "about 4".
      await page.locator(".figures").getByText("4", { exact: true }).waitFor();
      await screenshot(page, "overview");
      await page.goto(`${site.url}#/document?key=user/ada`);
      await page.getByText(/led by n[123]/).waitFor();
      await screenshot(page, "document");

      await page.goto(site.url);
      await page.getByText("Healthy").waitFor();
      nodes[1]?.kill("SIGKILL");
      await page.getByText("n2 is not responding").waitFor({ timeout: 5_000 });
      // The remaining nodes elect new leaders.
      await page.getByText("All documents can be read and written, but n2 is down").waitFor();
      nodes[2]?.kill("SIGKILL");
      await page.getByText("No document can be read or written").waitFor({ timeout: 5_000 });
    },
    { viewport: { width: 1000, height: 560 } },
  ));
