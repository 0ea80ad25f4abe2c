// Tests security directories and tokens: which credentials are sent where, and the error messages.

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test, type TestContext } from "node:test";
import tls from "node:tls";
import { inspect } from "node:util";

import { Code, ConnectError } from "@connectrpc/connect";

import { Client as BrowserClient } from "../src/browser.js";
import { bounded } from "../src/channels.js";
import { failureOf, type KvError } from "../src/errors.js";
import { isPrivate, mayGo } from "../src/login.js";
import { Client } from "../src/node.js";
import { Security } from "../src/security.js";
import { fake, type Fake } from "./fake.js";

const TOKEN = "kvt_marked-secret";
/** Keys and their certificates: one that is valid, and one that has expired. */
const pem = (name: string): string => readFileSync(new URL(`../../../python/tests/${name}.pem`, import.meta.url), "utf8");
const VALID = pem("localhost");
const ENDED = pem("ended");

delete process.env["KVSTORE_SECURITY_DIR"];

function directory(t: TestContext, files: Record<string, string> = {}): string {
  const path = mkdtempSync(join(tmpdir(), "kvstore-security-"));
  t.after(() => rmSync(path, { recursive: true }));
  return fill(path, files);
}

function fill(path: string, files: Record<string, string>): string {
  Object.entries(files).forEach(([name, content]) => writeFileSync(join(path, name), content));
  return path;
}

/** A node that records each client's credential. With `asks`, it requires a certificate. */
async function node(tls: boolean, transport: "grpc" | "grpc-web" = "grpc", asks = false, shown = VALID): Promise<[Fake, (string | null)[]]> {
  const seen: (string | null)[] = [];
  const handlers: Parameters<typeof fake>[0] = {
    get: ({ key }, { requestHeader }) => {
      seen.push(requestHeader.get("authorization"));
      return { key, version: 7n };
    },
  };
  const options = { key: shown, cert: shown, ...(asks && { ca: VALID, requestCert: true, rejectUnauthorized: true }) };
  return [await fake(handlers, transport, true, 0, tls ? options : undefined), seen];
}

for (const transport of ["grpc", "grpc-web"] as const) {
  test(`token or certificate of the directory is shown over ${transport}`, async (t) => {
    const [server, seen] = await node(true, transport);
    const [asking, unnamed] = await node(true, transport, true);
    await using _ = server;
    await using __ = asking;
    const security = directory(t, { "ca.crt": VALID, token: `${TOKEN}\n` });
    using byToken = new Client({ endpoints: server.url, security, transport, routing: false });
    assert.equal((await byToken.get("a"))?.version, 7n);
    using own = new Client({ endpoints: server.url, security, token: "kvt_own", transport, routing: false });
    await own.get("a");
    assert.deepEqual(seen, [`Bearer ${TOKEN}`, "Bearer kvt_own"]);
    assert.ok(!inspect(byToken, { depth: 9, showHidden: true }).includes(TOKEN));

    process.env["KVSTORE_SECURITY_DIR"] = directory(t, { "ca.crt": VALID, "tls.crt": VALID, "tls.key": VALID });
    t.after(() => delete process.env["KVSTORE_SECURITY_DIR"]);
    using byCertificate = new Client({ endpoints: asking.url, transport, routing: false });
    assert.equal((await byCertificate.get("a"))?.version, 7n);
    assert.deepEqual(unnamed, [null]);
  });
}

test("only a complete pair replaces the certificate", (t) => {
  const path = directory(t, { "tls.crt": VALID, "tls.key": VALID });
  const security = new Security(path);
  const first = security.certificates();
  assert.equal(security.certificates(), first);

  rmSync(join(path, "tls.crt"));
  rmSync(join(path, "tls.key"));
  for (const files of [{}, { "tls.crt": `${VALID}\n` }, { "tls.key": ENDED }]) {
    fill(path, files);
    assert.equal(security.certificates(), first);
  }
  fill(path, { "tls.key": VALID });
  assert.notEqual(security.certificates(), first);
});

for (const transport of ["grpc", "grpc-web"] as const) {
  test(`changed certificates replace an open connection over ${transport}`, async (t) => {
    const [server] = await node(true, transport, true);
    await using _ = server;
    const security = directory(t, { "ca.crt": VALID, "tls.crt": VALID, "tls.key": VALID, token: TOKEN, "present-certificate": "" });
    using client = new Client({ endpoints: server.url, security, transport, routing: false });
    await client.get("a");

    fill(security, { "ca.crt": ENDED });
    await assert.rejects(async () => {
      for (const deadline = Date.now() + 30_000; Date.now() < deadline; ) {
        await client.get("a");
      }
    }, /use the ca\.crt of this cluster/);
  });
}

test("token goes to the leader, over TLS as to the endpoint", async (t) => {
  const [leader, seen] = await node(true);
  await using _ = leader;
  const ring = {
    epoch: 1n,
    shards: 1,
    nodes: [{ id: "n1", address: new URL(leader.url).host, up: true }],
    placements: [{ shard: 0, leader: 0, replicas: [0] }],
  };
  const get = ({ key }: { key: string }) => ({ key, version: 1n });
  await using endpoint = await fake({ getRing: () => ring, get }, "grpc", true, 0, { key: VALID, cert: VALID });
  using client = new Client({ endpoints: endpoint.url, security: directory(t, { "ca.crt": VALID, token: TOKEN }) });
  const deadline = Date.now() + 10_000;
  while ((await client.get("a"))?.version !== 7n) {
    assert.ok(Date.now() < deadline, "the leader is never asked");
  }
  assert.deepEqual(seen, [`Bearer ${TOKEN}`]);
});

test("new token is used without a restart", async (t) => {
  const path = directory(t, { token: TOKEN });
  const security = new Security(path, 0);
  for (const written of ["", "two words"]) {
    fill(path, { token: written });
    assert.equal(security.token(), TOKEN);
  }
  fill(path, { token: "kvt_new" });
  assert.equal(security.token(), "kvt_new");
});

test("secured client sends nothing where others can read it", (t) => {
  const security = directory(t, { token: TOKEN });
  for (const open of [
    () => new Client({ endpoints: "http://kv.invalid:1", security }),
    () => new Client({ endpoints: "http://kv.invalid:1", security: directory(t, { "ca.crt": VALID }) }),
    () => new Client({ endpoints: "http://kv.invalid:1", token: TOKEN }),
    () => new BrowserClient({ endpoints: "http://kv.invalid:1", token: TOKEN }),
  ]) {
    assert.throws(open, ({ kind, message }: KvError) => {
      assert.match(message, /unencrypted .*; use https:\/\/kv\.invalid:1$/);
      return kind === "invalid-argument" && !message.includes(TOKEN);
    });
  }
  for (const [url, expected] of Object.entries({
    "http://127.0.0.1:1": true,
    "http://[::1]:1": true,
    "http://localhost:1": true,
    "https://10.0.0.1:1": true,
    "http://10.0.0.1:1": false,
    "http://127.0.0.1.invalid:1": false,
  })) {
    assert.equal(isPrivate(url), expected, url);
  }
  // The ring may name such a leader, too.
  assert.equal(mayGo(() => TOKEN, "http://kv.invalid:1"), false);
  assert.equal(mayGo(() => undefined, "http://kv.invalid:1"), false);
  assert.equal(mayGo(undefined, "http://kv.invalid:1"), true);
});

test("address without a scheme uses TLS with a security directory", async (t) => {
  const [server, seen] = await node(true, "grpc");
  await using _ = server;
  const security = directory(t, { "ca.crt": VALID, token: TOKEN });
  using client = new Client({ endpoints: server.url.replace("https://", ""), security, routing: false });
  await client.get("a");
  assert.deepEqual(seen, [`Bearer ${TOKEN}`]);
});

test("browser client sends its token, and reads no directory", async () => {
  const [server, seen] = await node(false, "grpc-web");
  await using _ = server;
  const client = new BrowserClient({ endpoints: server.url, token: TOKEN });
  await client.get("a");
  client.close();
  assert.deepEqual(seen, [`Bearer ${TOKEN}`]);
  assert.throws(() => new BrowserClient({ endpoints: server.url, security: "security" }), /use token instead of security/);
});

test("node that cannot be trusted is named with what to do", async (t) => {
  const security = directory(t, { "ca.crt": `${VALID}\n${ENDED}` });
  const cases: [boolean, string, string, RegExp][] = [
    [true, VALID, ENDED, /use the ca\.crt of this cluster/],
    [false, VALID, VALID, /does not use TLS on this port/],
  ];
  for (const [tls, shown, ca, advice] of cases) {
    const [server, seen] = await node(tls, "grpc", false, shown);
    await using _ = server;
    using client = new Client({ endpoints: server.url.replace("http:", "https:"), security: fill(security, { "ca.crt": ca }), routing: false });
    await assert.rejects(client.get("a"), (error: KvError) => {
      assert.match(error.message, advice);
      assert.ok(error.message.includes(new URL(server.url).host), error.message);
      return error.kind === "unavailable";
    });
    assert.deepEqual(seen, []);
  }
});

test("certificate that the node refuses is named, and nothing was sent", () => {
  const socket = bounded(new tls.TLSSocket(new net.Socket()), 60_000, "n1:1").on("error", () => undefined);
  socket.emit("secureConnect"); // With TLS 1.3, the rejection arrives after this event.
  const refused = Object.assign(new Error("unknown ca"), { code: "ERR_SSL_TLSV1_ALERT_UNKNOWN_CA" });
  socket.emit("error", refused);
  const { error, unsent } = failureOf(new ConnectError("cut", Code.Internal, undefined, undefined, refused), true);
  assert.deepEqual([error.kind, unsent], ["unavailable", true]);
  assert.match(error.message, /n1:1: unknown ca; the node requires a certificate of this cluster in tls\.crt/);
});

test("unfit file is named without its content", (t) => {
  const cases: [string, Record<string, string>][] = [
    ["ca.crt contains no PEM certificate", { "ca.crt": "marked" }],
    ["tls.key is missing, but tls.crt exists", { "tls.crt": VALID }],
    ["tls.crt is missing, but tls.key exists", { "tls.key": VALID }],
    ["tls.key contains no unencrypted PEM private key", { "tls.crt": VALID, "tls.key": "marked" }],
    ["tls.key does not belong to the certificate in tls.crt", { "tls.crt": VALID, "tls.key": ENDED }],
    ["tls.crt expired on 2021-01-01", { "tls.crt": ENDED, "tls.key": ENDED }],
    ["token must contain exactly one token", { token: "marked secret" }],
    ["token has more than 1048576 bytes", { token: "marked".repeat(1 << 18) }],
  ];
  for (const [why, files] of cases) {
    const security = directory(t, files);
    assert.throws(() => new Client({ security }), ({ kind, message }: KvError) => {
      assert.ok(message.startsWith(join(security, why)), message);
      return kind === "invalid-argument" && !message.includes("marked");
    });
  }
  const unreadable = directory(t);
  mkdirSync(join(unreadable, "token"));
  assert.throws(() => new Client({ security: unreadable }), /token cannot be read: EISDIR/);
  assert.throws(() => new Client({ security: join(unreadable, "missing") }), /missing is not a directory; create it with kvstore cert create/);
  assert.throws(() => new Client({ token: "marked secret" }), ({ message }: KvError) => !message.includes("marked"));
});

test("token files match the shared examples", (t) => {
  const text = readFileSync(new URL("../../../../tests/data/token_files.json", import.meta.url), "utf8");
  const examples = JSON.parse(text) as { name: string; file: string; token?: string; error?: string }[];
  assert.ok(examples.length > 0);

  for (const { name, file, token, error } of examples) {
    const security = directory(t);
    writeFileSync(join(security, "token"), file, "latin1");
    if (error === undefined) {
      assert.equal(new Security(security).token() ?? "", token, name);
    } else {
      assert.throws(() => new Security(security), new RegExp(error), name);
    }
  }
});

test("certificates saved on Windows are loaded", (t) => {
  const lines = VALID.replaceAll("\n", "\r\n");
  const saved = `\ufeff${lines}`;
  const { ca, cert, key } = new Security(directory(t, { "ca.crt": saved, "tls.crt": saved, "tls.key": saved })).certificates();
  assert.deepEqual([ca, cert, key].map(String), [lines, lines, lines]);
});

test("dangling link is not a missing file", (t) => {
  for (const name of ["ca.crt", "tls.crt", "tls.key", "token", "present-certificate"]) {
    const security = directory(t);
    symlinkSync("gone", join(security, name));
    assert.throws(() => new Security(security), new RegExp(`${name} is a link whose target is missing`));
  }
});
