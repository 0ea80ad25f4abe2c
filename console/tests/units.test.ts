// Unit tests for URLs, formatting, credentials and permissions.

import assert from "node:assert/strict";
import { test } from "node:test";

import xxhash from "xxhash-wasm";

import { isUnencrypted, pastedToken } from "../src/credential.js";
import { address, parse } from "../src/route.js";
import { sessionOf } from "../src/session.js";
import { shardOf, xxh64 } from "../src/shard.js";
import { bytes, listed, quoted, seconds, span, spanArgument, visible } from "../src/text.js";

test("a key has the shard that the client computes", async () => {
  const { h64 } = await xxhash();
  for (let length = 0; length < 100; length++) {
    const key = "é/k€y".repeat(20).slice(0, length);
    assert.equal(xxh64(key), h64(key), key);
    assert.equal(shardOf(key, 16), Number((h64(key) * 16n) >> 64n));
  }
});

test("an address gives back any key", () => {
  for (const key of ["user/1", "a b+c&d=e?f#g%2F", "é😀\u0000", "?"]) {
    const route = parse(address("document", { key }));
    assert.deepEqual([route.page, route.field("key"), route.field("none")], ["document", key, ""]);
  }
  assert.equal(address("keys", { prefix: "user/", after: "" }), "#/keys?prefix=user/");
  assert.equal(parse("").page, "");
});

test("times, sizes and names read well", () => {
  for (const total of [1, 59, 60, 3_661, 90_000, 31_536_000]) {
    assert.equal(seconds(spanArgument(total)), total);
  }
  assert.deepEqual([span(0), span(59.6), span(7_500)], ["0 s", "1 min", "2 hours 5 min"]);
  assert.deepEqual([bytes(1), bytes(1_023), bytes(3 << 19)], ["1 B", "1023 B", "1.5 MiB"]);
  assert.deepEqual(
    [listed(["a"]), listed(["a", "b"]), listed([..."abcdefg"])],
    ["a", "a and b", "a, b, c, d and 3 more"],
  );
  assert.equal(visible("a\u202eb\n"), "a\\u{202e}b\\u{a}");
  assert.equal(quoted("it's"), "'it'\\''s'");
});

test("a duration has one lower-case unit", () => {
  assert.deepEqual(["0", "90s", "6m", " 2d "].map(seconds), [0, 90, 360, 172_800]);
  for (const text of ["", "90", "6M", "2D", "6mo", "1h 30m", "1.5h", "-1s", "m"]) {
    assert.equal(seconds(text), undefined, text);
  }
});

test("a token is extracted from pasted text", () => {
  for (const text of ["a.b", " a.\r\nb\t", "Bearer a.b", "authorization: Bearer a.b\n"]) {
    assert.equal(pastedToken(text), "a.b");
  }
});

test("only plain HTTP to another machine counts as unencrypted", () => {
  const safe = ["https://db.test", "http://localhost:8080", "http://127.0.0.2", "http://[::1]"];
  const unsafe = ["http://db.test", "http://localhost.test", "http://127.0.0.1.test"];
  assert.deepEqual(
    [...safe, ...unsafe].filter((url) => isUnencrypted(new URL(url))),
    unsafe,
  );
});

test("a session allows a prefix only if it allows every key below it", () => {
  const session = sessionOf({
    user: "ada",
    credential: "",
    endsMs: 0n,
    admin: false,
    observe: false,
    read: ["b/", "a/x/", "a/", "b/"],
    write: ["a/x/"],
  });
  const keys = ["", "a", "a/", "a/x/1", "c"];
  assert.deepEqual(session.read, ["a/", "b/"]);
  assert.deepEqual(keys.filter(session.canRead), ["a/", "a/x/1"]);
  assert.deepEqual(keys.filter(session.canWrite), ["a/x/1"]);
});
