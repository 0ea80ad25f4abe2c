// Tests limits, the ranking of tenants and the quota error without a browser.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { ListTenantsResponseSchema } from "../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { KvError } from "../../clients/typescript/src/errors.js";
import { quotaProblem } from "../src/quotas/error.js";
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
