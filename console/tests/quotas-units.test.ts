// Tests limits, the ranking of tenants and the quota error without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import {
  GetUsageResponseSchema,
  ListTenantsResponseSchema,
  type Quota,
  QuotaSchema,
} from "../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { KvError } from "../../clients/typescript/src/errors.js";
import { folderOf } from "../src/browse/keys.js";
import { quotaProblem } from "../src/quotas/error.js";
import { impactOf, USAGE_CALLS_MAX, type UsageSource } from "../src/quotas/impact.js";
import { PAGES_MAX, parseSize, rankTenants, sizeText, TENANTS_SHOWN } from "../src/quotas/model.js";

test("a size needs a unit, and survives the form exactly", () => {
  assert.equal(parseSize(" 100 mib "), 100n << 20n);
  for (const text of ["", "100", "MiB", "-1MiB", "1e3B", "1 parsec", `${2n ** 64n}B`]) {
    assert.equal(parseSize(text), undefined, text);
  }

  for (const base of [2n, 10n]) {
    for (let power = base; power < 2n ** 64n; power *= base) {
      for (const size of [power - 1n, power, power + 1n]) {
        assert.equal(parseSize(sizeText(size)), size);
      }
    }
  }
});

/** Lists 60 tenants on each page. Only the last page has a full tenant and a nearly full one. */
function listOf(pages: number) {
  const quota = { maxBytes: 100n, maxKeys: 10n };
  const ordinary = Array.from({ length: 60 }, () => ({ prefix: "half", quota, bytes: 50n }));
  const last = [
    ...ordinary.slice(2),
    { prefix: "near", quota, keys: 9n },
    { prefix: "full", quota, bytes: 100n, full: true },
  ];
  return async (token: string) => {
    const next = Number(token) + 1;
    return create(
      ListTenantsResponseSchema,
      next < pages ? { tenants: ordinary, nextPageToken: String(next) } : { tenants: last },
    );
  };
}

test("the fullest tenants are found on any page, and unread pages are reported", async () => {
  const { tenants, ...counts } = await rankTenants(listOf(PAGES_MAX));
  assert.deepEqual(counts, { total: 60 * PAGES_MAX, full: 1, complete: true });
  assert.equal(tenants.length, TENANTS_SHOWN);
  assert.deepEqual(
    tenants.slice(0, 3).map(({ prefix }) => prefix),
    ["full", "near", "half"],
  );

  assert.equal((await rankTenants(listOf(PAGES_MAX + 1))).complete, false);
});

test("only an error with a tenant is a storage quota", () => {
  const problemOf = (metadata: Record<string, string>) =>
    quotaProblem(new KvError("other", "RESOURCE_EXHAUSTED", "QUOTA", "", metadata));
  const amounts = { limit: "bytes", max: "1024", used: "2048" };

  assert.equal(problemOf(amounts), undefined);
  assert.equal(
    problemOf({ ...amounts, tenant: "" })?.what,
    "The store has reached its quota of 1.0 KiB: it has 2.0 KiB.",
  );
  assert.equal(
    problemOf({ tenant: "tenants/", limit: "bytes", max: "1024" })?.what,
    "tenants/ has reached its quota of 1.0 KiB.",
  );
});

test("the error of a tenant with history says how much it is, and links to its purge", () => {
  const metadata = { tenant: "t/a/", limit: "bytes", max: "1024", used: "2048", history: "1536" };
  const problem = quotaProblem(new KvError("other", "RESOURCE_EXHAUSTED", "QUOTA", "", metadata));
  assert.match(problem?.what ?? "", /it has 2.0 KiB, of which 1.5 KiB is history/);
  assert.equal(problem?.purgeAddress, "#/quotas?prefix=t/a/");
});

/** Reports the usage of these keys, and one tenant whose bytes only a quota has counted. */
function sourceOf(keys: readonly string[]): UsageSource {
  const usage = (prefix: string) => ({
    prefix,
    keys: BigInt(keys.filter((key) => key.startsWith(prefix)).length),
  });
  return {
    getUsage: async (prefix) =>
      create(GetUsageResponseSchema, {
        total: usage(prefix),
        folders: [...new Set(keys.map((key) => folderOf(key, prefix, "/")))]
          .filter(Boolean)
          .map(usage),
      }),
    listTenants: async () =>
      create(ListTenantsResponseSchema, {
        tenants: [{ prefix: "t/a/", bytes: 100n, quota: { pattern: "t/*/", ready: true } }],
      }),
  };
}

test("a new limit names the tenants that it blocks", async () => {
  const source = sourceOf(["t/a/x/1", "t/a/x/2", "t/b/x/1", "t/b/y/1", "t/c/x/1"]);
  const blocked = async (text: string, quotas: Quota[], maxKeys?: bigint, maxBytes?: bigint) => {
    const proposal = { text, delimiter: text.includes("*") ? "/" : "", maxKeys, maxBytes };
    return (await impactOf(proposal, quotas, source)).blocked.map(({ prefix }) => prefix);
  };
  assert.deepEqual(await blocked("", [], 5n), [""]);
  assert.deepEqual(await blocked("", [], 6n), []);
  assert.deepEqual(await blocked("t/*/", [], 2n), ["t/a/", "t/b/"]);
  assert.deepEqual(await blocked("*/*/x/", [], 2n), ["t/a/x/"]);
  assert.deepEqual(await blocked("t/*/", [create(QuotaSchema, { prefix: "t/a/" })], 2n), ["t/b/"]);

  const existing = [create(QuotaSchema, { pattern: "t/*/", ready: true })];
  assert.deepEqual(await blocked("t/*/", existing, undefined, 100n), ["t/a/"]);
  assert.deepEqual(await blocked("t/a/", existing, undefined, 100n), ["t/a/"]);
});

test("the search for blocked tenants is bounded", async () => {
  const source = sourceOf(Array.from({ length: 2 * USAGE_CALLS_MAX }, (_, at) => `${at}/x/1`));
  const proposal = { text: "*/x/", delimiter: "/", maxKeys: 1n, maxBytes: undefined };
  const { blocked, complete } = await impactOf(proposal, [], source);
  assert.deepEqual([blocked.length, complete], [USAGE_CALLS_MAX - 1, false]);
});
