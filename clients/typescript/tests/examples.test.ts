// Runs the examples unmodified against a real server.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { describe, test, type TestContext } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { Client } from "../src/node.js";
import { deadUrl } from "./fake.js";
import { testServer } from "./server.js";

const PATIENCE_MS = 60_000;

const example = (name: string): URL => new URL(`../../examples/${name}.mjs`, import.meta.url);

const PRINTED = {
  node: [
    'user/1 is {"name":"Ada","langs":["en"]}, version N, N s left',
    "a missing key is undefined",
    "refused: version-mismatch, VERSION_MISMATCH",
    "user/1: Ada",
    "user/2: Grace",
    "user/3: Edsger",
    "removed user/3: true",
    "removed user/2: true",
    "removed user/1: true",
  ],
  lock: ["the lock is taken: true", "the holder writes: done", "the next token is greater: true", "the former holder writes: lock-lost"],
  election: ["leader: n1", "leader: none", "leader: n2", "leader: none"],
  documents: ['tags: ["admin"]', 'adult: {"/name":"Ada","/age":36}', "people: 2", "folder: example/people/guests/"],
  indexes: [
    "rejected: ada@example.com is taken",
    "found: example/users/2",
    "example/players/eve 310",
    "example/players/ada 120",
    "rank of 95: 3",
    "tagged: example/posts/2",
    "tagged: example/posts/1",
  ],
  counter: ["every visit has a number of its own: true", "visits: 100"],
  transfer: [
    "refused: example/account/ada has less than 50",
    "example/account/ada 40",
    "example/account/bob 60",
  ],
  cache: ["at first: red", "example/settings/color: red -> undefined", "keys after the delete: 0"],
};

for (const [name, lines] of Object.entries(PRINTED)) {
  test(`the example ${name} prints what it should`, async () => {
    const options = { timeout: PATIENCE_MS, env: { ...process.env, FORCE_COLOR: "0" } };
    const program = fileURLToPath(example(name));
    const { stdout, stderr } = await promisify(execFile)(process.execPath, [program], options);
    assert.equal(stderr, "");
    const printed = stdout.replace(/version \d+, \d+ s/, "version N, N s");
    assert.deepEqual(printed.trimEnd().split("\n"), lines);
  });
}

/** Starts an example that competes for a key until it is killed. */
function compete(t: TestContext, name: string, ...words: string[]) {
  const child = spawn(process.execPath, [fileURLToPath(example(name)), ...words], {
    stdio: ["ignore", "pipe", "inherit"],
    timeout: PATIENCE_MS,
  });
  t.after(() => void child.kill("SIGKILL"));
  const ended = once(child, "exit");
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  /** The intervals during which the process claimed exclusive ownership. */
  const terms: { from: number; until: number }[] = [];

  /** Reads the outcome of one round. Returns false when the process has ended. */
  async function read(): Promise<boolean> {
    const { done, value } = await lines.next();
    const term = / from (\d+) until (\d+)$/.exec(value ?? "");
    if (term) terms.push({ from: Number(term[1]), until: Number(term[2]) });
    return !done;
  }

  async function winsAfter(moment: number): Promise<void> {
    while (!terms.some(({ from, until }) => moment < from && from < until)) {
      assert.ok(await read(), "the candidate has ended, or has not won in time");
    }
  }

  async function kill(): Promise<void> {
    child.kill("SIGKILL");
    while (await read());
    assert.deepEqual(await ended, [null, "SIGKILL"]);
  }

  return { terms, read, winsAfter, kill };
}

describe("a killed winner", { concurrency: true }, () => {
  const contests = [["election", "example/leader", "1"], ["lock", "example/lock", "1"]] as const;
  for (const [name, key, ...ttl] of contests) {
    test(`of the ${name} is followed without overlap`, async (t) => {
      const first = compete(t, name, "n1", ...ttl);
      await first.winsAfter(0);
      const second = compete(t, name, "n2", ...ttl);
      assert.ok(await second.read());
      await first.kill();
      await second.winsAfter(Date.now());
      await second.kill();
      const kv = new Client({ endpoints: testServer.grpc });
      await kv.delete(key).finally(() => kv.close());
      for (const one of first.terms) {
        for (const other of second.terms) {
          const overlap = Math.min(one.until, other.until) - Math.max(one.from, other.from);
          assert.ok(overlap <= 0, `two have won at once for ${overlap} ms`);
        }
      }
    });
  }
});

test("the election survives an unavailable cluster", async (t) => {
  const env = { ...process.env, KVSTORE_ENDPOINTS: await deadUrl() };
  const child = spawn(process.execPath, [fileURLToPath(example("election")), "n1", "1"], { env, timeout: PATIENCE_MS });
  t.after(() => void child.kill("SIGKILL"));
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  for (let round = 0; round < 2; round++) assert.match((await lines.next()).value ?? "", /^n1 will retry/);
});
