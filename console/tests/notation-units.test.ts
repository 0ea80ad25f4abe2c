// The notation of keys, values and lease ids in etcd mode.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { test } from "node:test";

import { scopeOf } from "../src/events/scope.js";
import {
  keyText,
  leaseText,
  nativeKey,
  parseLease,
  plainText,
  setEtcdMode,
} from "../src/notation.js";
import { visibleKey } from "../src/text.js";
import { checkFile } from "../src/transfer/plan.js";

setEtcdMode(true);

test("every displayed key can be typed", () => {
  const parts = [..."\\x5cF \0\xc2\xc3\xa0\x9f\xe0\xed\xf4\xff", "\\x", "\xef\xbb\xbf"];
  for (let seed = 0; seed < 5_000; seed++) {
    const random = createHash("sha256").update(String(seed)).digest();
    const key = Array.from(random, (byte) => parts[byte % parts.length]).join("");
    assert.equal(nativeKey(keyText(key)), key, `seed ${seed}`);
    assert.equal(nativeKey(visibleKey(key)), key, `seed ${seed}`);
  }
  for (const text of ["größe/日本😀", "C:\\xyz", "a\\x00\\xff\\xc3", "\\x5cx41"]) {
    assert.equal(visibleKey(nativeKey(text)), text);
  }
});

test("a value is text only if editing preserves its bytes", () => {
  for (const text of ["", "\ufeffa\tß\r\n"]) {
    assert.equal(plainText(Buffer.from(text)), text);
  }
  for (const binary of ["k8s\0", "\xff", "\x1b[2J"]) {
    assert.equal(plainText(Buffer.from(binary, "latin1")), undefined);
  }
});

test("lease ids are signed hexadecimal numbers", () => {
  for (const [id, text] of [
    [16n, "0000000000000010"],
    [2n ** 64n - 5n, "-000000000000005"],
  ] as const) {
    assert.equal(leaseText(id), text);
    assert.equal(parseLease(text), id);
  }
  for (const text of ["", "0", "g", "1".repeat(17)]) {
    assert.equal(parseLease(text), undefined);
  }
});

test("an undo command has only the bounds that narrow its prefix", () => {
  assert.deepEqual(scopeOf({ prefix: "a\xff", start: "a\xff", end: "b" }), {
    options: ["--etcd-prefix='a\\xff'"],
  });
  assert.deepEqual(scopeOf({ all: "true", start: "\0" }), { options: ["--all"] });
  assert.deepEqual(scopeOf({ prefix: "a", start: "a", end: "am" }), {
    options: ["--etcd-prefix=a", "--etcd-end=am"],
  });
});

test("an import reports what the mode rejects before it writes", async () => {
  const file = new Blob([
    '{"key":"a","value":1}\n{"key":"b","value":1,"ttl":5}\n{"key":"€","value":1}',
  ]);
  const { problems } = await checkFile(
    file,
    { prefix: "", canWrite: () => true },
    new AbortController().signal,
  );
  assert.deepEqual(
    problems.map(({ line }) => line),
    [2, 3],
  );
});
