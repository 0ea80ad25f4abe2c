// Tests the built bundle with fetch, CORS and the page's event loop, on a cross-origin page in a real browser. Needs
// Chromium (CHROMIUM, default /usr/bin/chromium).

import assert from "node:assert/strict";
import type { Server } from "node:http";
import type { AddressInfo } from "node:net";
import { after, before, describe, test } from "node:test";

import { chromium, type Browser, type Page } from "playwright-core";

import type { Client, KvError } from "../src/browser.js";
import { startTestServer } from "../src/testing.js";
import type { Functions, runCase } from "./cases.js";
import { deadUrl } from "./fake.js";
import { suite } from "./suite.js";

const { serve } = (await import(new URL("../../examples/serve.mjs", import.meta.url).href)) as {
  serve(port: number, more: Record<string, string>): Promise<Server>;
};
const RUNNER = ["cases", "case-fields", "case-queues-feeds"].map((name) => [`/${name}.js`, `../dist/tests/${name}.js`]);
const site = (await serve(0, { "/kit": "../tests/kit.html", ...Object.fromEntries(RUNNER) })).unref();
const PORT = (site.address() as AddressInfo).port;
const ORIGIN = `http://127.0.0.1:${PORT}`;

const testServer = await startTestServer({ settings: { "kvstore.cors.origins": ORIGIN } });
const ENDPOINT = testServer.http;

const FLAGS = [
  "--no-sandbox",
  "--disable-gpu",
  "--disable-quic",
  "--no-first-run",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-sync",
];

/** The global variables of the test page. */
interface Kit extends Functions {
  Client: typeof Client;
  KvError: typeof KvError;
  runCase: typeof runCase;
}
declare const kit: Kit;

const unique = (name: string): string => `browser-${crypto.randomUUID()}/${name}`;

describe("the client in a browser", () => {
  let browser: Browser;

  before(async () => {
    browser = await chromium.launch({ executablePath: process.env["CHROMIUM"] ?? "/usr/bin/chromium", args: FLAGS });
  });

  after(async () => {
    await browser?.close();
    site.close();
    await testServer.stop();
  });

  /** Runs `body` on a fresh page that has the kit. */
  async function onPage(body: (page: Page) => Promise<void>, origin = ORIGIN): Promise<void> {
    const page = await browser.newPage();
    try {
      await page.goto(`${origin}/kit`);
      await page.waitForFunction("globalThis.kit !== undefined");
      await body(page);
    } finally {
      await page.close();
    }
  }

  test("every method works across origins", () =>
    onPage(async (page) => {
      const seen = await page.evaluate(
        async ([endpoint, prefix]) => {
          const kv = new kit.Client({ endpoints: endpoint });
          const seen: unknown[] = [];
          const version = await kv.put(`${prefix}a`, { n: [1, "é😀"] }, { ttl: 60 });
          const entry = await kv.get(`${prefix}a`);
          seen.push(entry?.json(), entry?.version === version, typeof version, entry?.ttl);
          await kv.putText(`${prefix}b`, " [1.0] ", { ifVersion: 0n });
          await kv.putRaw(`${prefix}c`, Uint8Array.of(0, 255));
          seen.push((await kv.get(`${prefix}b`))?.text, Array.from((await kv.get(`${prefix}c`))?.raw ?? []));
          seen.push(await kv.batchPut({ [`${prefix}d`]: 1, [`${prefix}e`]: null }));
          seen.push((await kv.batchGet([`${prefix}e`, `${prefix}none`, `${prefix}d`])).map(({ text }) => text));
          for (const entries of [kv.range({ prefix, pageSize: 2 }), kv.scan({ prefix, reverse: true })]) {
            const keys: string[] = [];
            for await (const { key } of entries) {
              keys.push(key.slice(prefix.length));
            }
            seen.push(keys.join(""));
          }
          seen.push(await kv.delete(`${prefix}a`), await kv.delete(`${prefix}a`), await kv.get(`${prefix}a`));
          seen.push((await kv.stats()).keys >= 4);
          return seen;
        },
        [ENDPOINT, unique("")] as const,
      );
      assert.deepEqual(seen, [
        { n: [1, "é😀"] }, true, "bigint", 60,
        " [1.0] ", [0, 255],
        2, ["null", "1"],
        "abcde", "edcba",
        true, false, undefined,
        true,
      ]);
    }));

  test("a waiter acquires a released lock", { timeout: 60_000 }, () =>
    onPage(async (page) => {
      const seen = await page.evaluate(
        async ([endpoint, name]) => {
          const kv = new kit.Client({ endpoints: endpoint });
          const first = await kv.lock(name);
          const waiting = kv.lock(name);
          const late = await kv.lock(name, { timeoutMs: 200 }).catch((error: KvError) => error.kind);
          await first.release();
          const second = await waiting;
          await second.release();
          return [late, first.lease.lost, second.token > first.token];
        },
        [ENDPOINT, unique("lock")] as const,
      );
      assert.deepEqual(seen, ["deadline-exceeded", true, true]);
    }));

  test("an EventSource reconnects after a transient error", { timeout: 60_000 }, async () => {
    await using limited = await startTestServer({ settings: { "kvstore.limits.watchers": 1, "kvstore.cors.origins": ORIGIN } });
    await onPage(async (page) => {
      const outcome = await page.evaluate(async (url) => {
        const next = (source: EventSource, type: string) => new Promise((resolve) => source.addEventListener(type, resolve));
        const first = new EventSource(`${url}?keys=a`);
        await next(first, "message");
        // The node is overloaded until the first watch ends.
        const second = new EventSource(`${url}?keys=b`);
        await next(second, "error");
        if (second.readyState === EventSource.CLOSED) return "closed";
        first.close();
        await next(second, "message");
        return "reconnected";
      }, `${limited.http}/api/v1/watch`);
      assert.equal(outcome, "reconnected");
    });
  });

  test("errors keep reason, metadata and kind across origins", () =>
    onPage(async (page) => {
      const errors = await page.evaluate(
        async ([endpoint, key]) => {
          const kv = new kit.Client({ endpoints: endpoint });
          const calls = [
            () => kv.get(""),
            () => kv.putText(key, "{oops"),
            () => kv.put(key, 1, { ifVersion: 7n }),
            () => kv.putText(key, "1".repeat(1_048_577)),
            () => kv.scan({ prefix: key, limit: 0 }).next(),
          ];
          const errors: unknown[] = [];
          for (const call of calls) {
            const error = await call().catch((error: unknown) => error);
            errors.push(error instanceof kit.KvError ? [error.kind, error.code, error.reason, error.metadata["max"]] : String(error));
          }
          return errors;
        },
        [ENDPOINT, unique("k")] as const,
      );
      assert.deepEqual(errors, [
        ["invalid-argument", "INVALID_ARGUMENT", "INVALID_KEY", undefined],
        ["invalid-argument", "INVALID_ARGUMENT", "INVALID_JSON", undefined],
        ["version-mismatch", "ABORTED", "VERSION_MISMATCH", undefined],
        ["invalid-argument", "INVALID_ARGUMENT", "LIMIT_EXCEEDED", "1048576"],
        ["invalid-argument", "INVALID_ARGUMENT", "INVALID_LIMIT", undefined],
      ]);
    }));

  test("concurrent calls share a request, and each has its own result", () =>
    onPage(async (page) => {
      const requests: string[] = [];
      page.on("request", (request) => request.method() === "POST" && requests.push(request.url().replace(/.*\//, "")));
      const values = await page.evaluate(
        async ([endpoint, prefix]) => {
          const kv = new kit.Client({ endpoints: endpoint });
          await kv.put(`${prefix}0`, 0);
          await Promise.all([1, 2, 3].map((n) => kv.put(`${prefix}${n}`, n)));
          return Promise.all([3, 2, 9].map(async (n) => (await kv.get(`${prefix}${n}`))?.json() ?? "missing"));
        },
        [ENDPOINT, unique("")] as const,
      );
      assert.deepEqual(values, [3, 2, "missing"]);
      assert.deepEqual(requests.sort(), ["Pipeline", "Pipeline", "Put"]);
    }));

  test("leaving the loop of a watch aborts its request", () =>
    onPage(async (page) => {
      const aborted = page.waitForEvent("requestfailed", (request) => request.url().endsWith("/Watch"));
      await page.evaluate(
        async ([endpoint, prefix]) => {
          const kv = new kit.Client({ endpoints: endpoint, timeoutMs: 30_000 });
          for await (const _ of kv.watch({ prefixes: [prefix], progress: true })) {
            break;
          }
        },
        [ENDPOINT, unique("")] as const,
      );
      assert.equal((await aborted).failure()?.errorText, "net::ERR_ABORTED");
    }));

  test("a watch tells changes, and ends with its loop", () =>
    onPage(async (page) => {
      const told = await page.evaluate(
        async ([endpoint, prefix]) => {
          const kv = new kit.Client({ endpoints: endpoint });
          const told: string[] = [];
          for await (const change of kv.watch({ prefixes: [prefix], progress: true })) {
            told.push(change.kind);
            if (told.length === 1) {
              await kv.put(`${prefix}a`, 1);
              await kv.delete(`${prefix}a`);
            }
            if (change.kind === "deleted") {
              break;
            }
          }
          return told.filter((kind, index) => index === 0 || kind !== "progress");
        },
        [ENDPOINT, unique("")] as const,
      );
      assert.deepEqual(told, ["progress", "put", "deleted"]);
    }));

  test("an endpoint where nobody listens is passed over", () =>
    onPage(async (page) => {
      const count = await page.evaluate(
        ([dead, endpoint, key]) => new kit.Client({ endpoints: [dead, endpoint] }).batchPut({ [key]: 1 }),
        [await deadUrl(), ENDPOINT, unique("k")] as const,
      );
      assert.equal(count, 1);
    }));

  test("an origin that the server does not allow is a failure of the transport that names the setting", () =>
    onPage(async (page) => {
      const errors = await page.evaluate(async (endpoint) => {
        // Long enough for all retries, because an expired deadline would produce a different error.
        const kv = new kit.Client({ endpoints: endpoint, timeoutMs: 30_000 });
        const calls = [() => kv.get("a"), () => kv.put("a", 1)];
        const thrown = await Promise.all(calls.map((call) => call().catch((error: unknown) => error as KvError)));
        const hint = `add ${location.origin} to its setting kvstore.cors.origins`;
        return thrown.map((error) => (error instanceof kit.KvError ? [error.kind, error.code, error.reason, error.message.includes(hint)] : "no error"));
      }, ENDPOINT);
      assert.deepEqual(errors, [
        ["unavailable", "UNAVAILABLE", "", true],
        ["outcome-unknown", "UNAVAILABLE", "", true],
      ]);
    }, `http://localhost:${PORT}`));

  test("without endpoints the page's own origin is asked", () =>
    onPage(async (page) => {
      const asked = page.waitForRequest((request) => request.method() === "POST");
      await page.evaluate(() => new kit.Client().get("a").catch(() => undefined));
      assert.equal((await asked).url(), `${ORIGIN}/kvstore.v1.KvService/Get`);
    }));

  test("the example page saves, lists, refuses and removes", async () => {
    const page = await browser.newPage();
    const name = unique("note");
    await page.goto(`${ORIGIN}/?server=${encodeURIComponent(ENDPOINT)}`);
    await page.fill("#name", name);
    await page.fill("#text", '{"note":  "hi"}');
    await page.click("text=Save");
    const note = page.locator("li", { hasText: name });
    await note.waitFor();
    assert.match(await note.innerText(), /= \{"note": {2}"hi"\}/);

    await page.fill("#text", "{oops");
    await page.click("text=Save");
    await page.locator("#failure", { hasText: "INVALID_JSON" }).waitFor();

    await note.getByText("Remove").click();
    await note.waitFor({ state: "detached" });
    assert.equal(await page.locator("#failure").innerText(), "");
    await page.close();
  });

  test("held locks do not use up the connections of HTTP/1.1", () =>
    onPage((page) =>
      page.evaluate(
        async ([endpoint, prefix]) => {
          const kv = new kit.Client({ endpoints: endpoint });
          const locks = await Promise.all(Array.from({ length: 8 }, (_, n) => kv.lock(`${prefix}${n}`)));
          await new Promise((resolve) => setTimeout(resolve, 300)); // A holder's watch would start after 100 ms.
          await kv.get(prefix);
          await Promise.all(locks.map((lock) => lock.release()));
        },
        [ENDPOINT, unique("")] as const,
      ),
    ));

  describe("conformance in a browser", () => {
    let page: Page;

    before(async () => {
      page = await browser.newPage();
      await page.goto(`${ORIGIN}/kit`);
      await page.waitForFunction("globalThis.kit !== undefined");
    });

    for (const [file, cases] of suite()) {
      for (const each of cases) {
        test(`${file}: ${each.name}`, () =>
          page.evaluate(([endpoint, each]) => kit.runCase(new kit.Client({ endpoints: endpoint, timeoutMs: 30_000 }), each, kit), [ENDPOINT, each] as const));
      }
    }
  });
});
