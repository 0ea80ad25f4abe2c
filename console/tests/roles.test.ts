// Opens every page in every role, on one node and on five. `visit` fails on any denied request.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";

import type { Page } from "playwright-core";

import type { Page as PageName } from "../src/route.js";
import {
  assertAccessible,
  type Cluster,
  eventually,
  type Role,
  seed,
  startCluster,
  startLoad,
} from "./support/index.js";

interface Case {
  readonly query?: string;
  /** The role that may open the page, besides the administrator. */
  readonly role?: Role;
  readonly shows: RegExp;
}

/** `last` is the last node's id. With five nodes, that node does not serve the console. */
function cases(last: string): Record<PageName, Case> {
  return {
    keys: { query: "?prefix=orders/2025/", role: "prefix", shows: /5001.*paid.*5040/ },
    document: { query: "?key=orders/2025/5001", role: "prefix", shows: /"total": 19\.99/ },
    new: { query: "?key=orders/", role: "prefix", shows: /New document.*Format.*Create/ },
    history: { role: "prefix", shows: /No history is kept/ },
    indexes: { role: "prefix", shows: /No indexes/ },
    usage: { query: "?prefix=orders/", role: "prefix", shows: /2025\/.*KiB/ },
    quotas: { role: "prefix", shows: /No quotas/ },
    activity: { role: "observer", shows: /Busiest users.*grace/ },
    leases: { role: "prefix", shows: /orders\/lock/ },
    cluster: { role: "observer", shows: new RegExp(`eu-west-1a.*${last}`) },
    shards: { role: "observer", shows: /Leader.*n\d.*\d KiB/ },
    node: { query: `?id=${last}`, role: "observer", shows: new RegExp(`${last}.*Uptime ?\\d`) },
    access: { shows: /ada.*orders.*grace.*oncall/ },
    backups: { role: "observer", shows: /No backups are scheduled/ },
    slow: { shows: /grace.*(session:|users\/)/ },
    events: { role: "observer", shows: /Events.*(UTC|No events)/ },
    metrics: { role: "observer", shows: /Reads ?[\d.]*[1-9].*p99 ?\d/ },
    "": { role: "observer", shows: new RegExp(`Documents ?(about )?\\d{3}.*${last}`) },
  };
}

const OBSERVER_LINKS = [
  "Overview",
  "Metrics",
  "Activity",
  "Events",
  "Cluster map",
  "Nodes",
  "Shards",
  "Backups",
];
const PREFIX_LINKS = ["Documents", "History", "Indexes", "Usage", "Quotas", "Leases and locks"];
const LINKS: Record<Role, string[]> = {
  prefix: PREFIX_LINKS,
  observer: OBSERVER_LINKS,
  admin: [...OBSERVER_LINKS, ...PREFIX_LINKS, "Slow calls", "Access"],
};

async function assertShows(page: Page, pattern: RegExp): Promise<void> {
  await page.locator("main", { hasText: pattern }).waitFor();
  await eventually(async () =>
    assert.deepEqual(
      await page.locator("main :is(.notice.tone-bad, .loading)").allInnerTexts(),
      [],
    ),
  );
}

for (const nodes of [1, 5]) {
  describe(`${nodes}-node cluster`, () => {
    let cluster: Cluster;
    let stopLoad: () => Promise<void>;
    before(async () => {
      cluster = await startCluster({ nodes, auth: true, zones: true, backups: true });
      await seed(cluster);
      const asOwner = { headers: { authorization: `Bearer ${cluster.tokens.prefix}` } };
      await eventually(async () => {
        const granted = await cluster.fetch("/api/v1/leases", {
          ...asOwner,
          method: "POST",
          body: '{"ttl":900}',
        });
        const path = `/api/v1/json/orders/lock?lease=${(await granted.json()).id}`;
        return (await cluster.fetch(path, { ...asOwner, method: "PUT", body: "null" })).ok;
      });
      stopLoad = startLoad(cluster, 250);
    });
    after(async () => {
      await stopLoad?.();
      await cluster?.stop();
    });

    for (const as of ["prefix", "observer", "admin"] as const) {
      test(`every page as ${as}`, () =>
        cluster.visit(
          "",
          async (page) => {
            const links = page
              .getByRole("navigation", { name: "Pages", exact: true })
              .getByRole("listitem");
            await links.first().waitFor();
            assert.deepEqual(new Set(await links.allInnerTexts()), new Set(LINKS[as]));
            for (const [name, { query = "", role, shows }] of Object.entries(cases(`n${nodes}`))) {
              await page.goto(`${cluster.url}#/${name}${query}`);
              if (as === "admin" || as === role) {
                await assertShows(page, shows);
                // axe is slow, so it checks only the fullest and the emptiest form of each page.
                if (nodes === (as === "admin" ? 5 : 1)) {
                  await assertAccessible(page);
                }
              } else if (name === "") {
                await page.waitForURL(`${cluster.url}#/keys?prefix=orders/`);
                await assertShows(page, /2025\/.*2026\//);
              } else {
                await assertShows(page, /^Not allowed/);
              }
            }
          },
          { as },
        ));
    }

    test("a user finds a document by a field, edits it and sees the load", () =>
      cluster.visit("", async (page) => {
        const click = (role: "link" | "button", name: string) =>
          page.getByRole(role, { name, exact: true }).first().click();
        await click("link", "Documents");
        await click("button", "Filter by field");
        await page.keyboard.type("ema");
        await click("button", "email");
        await page.keyboard.type("bruno.costa@example.com\n");
        await click("link", "users/1002");
        await click("button", "Edit");
        await page.getByRole("textbox", { name: "Document, as JSON" }).press("Control+Home");
        await page.keyboard.press("ArrowRight");
        await page.keyboard.insertText('"credit":1.50,');
        await click("button", "Review and save");
        await click("button", "Save");
        await page.getByText("Saved as version").waitFor();
        assert.match(await cluster.cli("get", "users/1002"), /"credit":1\.50,"name":"Bruno Costa"/);
        await click("link", "Metrics");
        await assertShows(page, /Writes ?[\d.]*[1-9]/);
      }));
  });
}
