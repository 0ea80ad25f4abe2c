// Packs the package, installs it in an empty project, and imports it in every way that TypeScript and Node support.
// Also installs it from a git URL. Needs the npm registry.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdir, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath, pathToFileURL } from "node:url";
import { promisify } from "node:util";

import { fake } from "./fake.js";
import { testServer } from "./server.js";

const ROOT = fileURLToPath(new URL("../..", import.meta.url));
/** Still supports `moduleResolution: node`, which many projects use. */
const COMPILER = "typescript@5.9.3";

const USE = `
import { Client, KvError, type Entry } from "@kvstore/client";
import { Client as Browser } from "@kvstore/client/bundle";
export const page: Browser = new Browser({ endpoints: "http://127.0.0.1:8080" });
export async function version(kv: Client, key: string): Promise<bigint> {
  const entry: Entry | undefined = await kv.get(key);
  if (entry === undefined) throw new KvError("other", "NOT_FOUND", "", "there is none");
  return entry.version;
}
`;

let project: string;

/** Runs a program in the project, and returns its output. */
async function run(program: string, ...given: string[]): Promise<string> {
  // Proxy variables must not apply to loopback.
  await using proxy = await fake({}, "grpc-web");
  const { url } = proxy;
  const proxies = program === process.execPath ? { http_proxy: url, HTTP_PROXY: url, https_proxy: url, HTTPS_PROXY: url } : {};
  const env = { ...process.env, ...proxies };
  try {
    const { stdout } = await promisify(execFile)(program, given, { cwd: project, env });
    assert.equal(proxy.connections(), 0);
    return stdout;
  } catch (thrown) {
    const { message, stdout } = thrown as Error & { stdout: string };
    throw new Error(`${message}\n${stdout}`);
  }
}

before(async () => {
  project = await mkdtemp(join(tmpdir(), "kvstore-install-"));
  await writeFile(join(project, "package.json"), "{}");
  // It is built already.
  const tarball = (await run("npm", "pack", ROOT, "--ignore-scripts", "--silent")).trim();
  await run("npm", "install", "--prefer-offline", "--no-audit", "--no-fund", `./${tarball}`, COMPILER);
});

after(() => rm(project, { recursive: true }));

test("the package holds its licence and those of what it bundles", async () => {
  const installed = await readFile(join(project, "node_modules/@kvstore/client/LICENSE"), "utf8");
  assert.equal(installed, await readFile(join(ROOT, "../../LICENSE"), "utf8"));
  assert.match(await readFile(join(project, "node_modules/@kvstore/client/THIRD-PARTY-LICENSES.txt"), "utf8"), /Apache License/);
});

for (const [resolution, file, ...options] of [
  ["node", "use.ts", "--module", "commonjs"],
  ["node16", "use.cts", "--module", "node16"],
  ["node16", "use.mts", "--module", "node16"],
  ["nodenext", "use.cts", "--module", "nodenext"],
  ["nodenext", "use.mts", "--module", "nodenext"],
  ["bundler", "use.ts", "--module", "esnext"],
] as const) {
  test(`${file} compiles with moduleResolution ${resolution}`, async () => {
    await writeFile(join(project, file), `${USE}\nexport { startTestServer } from "@kvstore/client/testing";`);
    const compiler = join(project, "node_modules/typescript/bin/tsc");
    await run(process.execPath, compiler, file, "--noEmit", "--strict", "--target", "es2022", "--moduleResolution", resolution, ...options);
  });
}

test("the first example of the README runs", async () => {
  const example = /```ts\n(.*?)```/s.exec(await readFile(join(ROOT, "README.md"), "utf8"))?.[1];
  assert.ok(example);
  await writeFile(join(project, "first.mts"), example.replace(/\["http:.*?"\]/, `"${testServer.grpc}"`));
  const compiler = join(project, "node_modules/typescript/bin/tsc");
  await run(process.execPath, compiler, "first.mts", "--strict", "--target", "es2022", "--module", "nodenext", "--types", "node", "--typeRoots", join(ROOT, "node_modules/@types"));
  assert.match(await run(process.execPath, "first.mjs"), /^Ada \{"name":"Ada"\} \d+n 3600\nuser\/1 \{ name: 'Ada' \}\n/);
});

test("a program in CommonJS requires both halves", async () => {
  await writeFile(
    join(project, "use.cjs"),
    `const { Client, KvError } = require("@kvstore/client");
     const kv = new Client();
     kv.put("commonjs", { a: 1 })
       .then(() => kv.get("commonjs"))
       .then((entry) => console.log(entry.text, KvError.name, require("@kvstore/client/bundle").Client.name))
       .finally(() => kv.close());`,
  );
  assert.equal(await run(process.execPath, "use.cjs"), '{"a":1} KvError Client\n');
});

test("the manifest in the repository's root describes the same package", async () => {
  const manifest = async (path: string): Promise<unknown> => {
    const text = (await readFile(join(ROOT, path), "utf8")).replaceAll("clients/typescript/", "");
    return { ...JSON.parse(text), "//": null, private: null, scripts: null, devDependencies: null };
  };
  assert.deepEqual(await manifest("../../package.json"), await manifest("package.json"));
});

test("the committed package installs from a git URL", async () => {
  // A new repository, because the checkout may have a detached HEAD that is on no branch.
  await run("git", "init", "--quiet", "--bare", "--initial-branch=main", "kvstore.git");
  await run("git", "--git-dir=kvstore.git", "fetch", "--quiet", "--depth=1", join(ROOT, "../.."), "HEAD:main");
  const url = `git+${pathToFileURL(join(project, "kvstore.git"))}`;
  await mkdir(join(project, "from-git"));
  await writeFile(join(project, "from-git/package.json"), "{}");
  await run("sh", "-c", 'cd from-git && npm install --omit=dev --prefer-offline --no-audit --no-fund "$0"', url);
  const installed = await readdir(join(project, "from-git/node_modules/@kvstore/client"));
  assert.deepEqual(installed.sort(), ["LICENSE", "README.md", "clients", "package.json"]);

  const program = `${USE}
    const kv = new Client();
    kv.put("from-git", 1).then(async (stored) => console.log(stored === (await version(kv, "from-git")))).finally(() => kv.close());`;
  const sources = ["from-git/use.mts", "from-git/use.cts"];
  await Promise.all(sources.map((file) => writeFile(join(project, file), program)));
  await run(process.execPath, "node_modules/typescript/bin/tsc", ...sources, "--strict", "--target", "es2022", "--module", "nodenext");
  for (const file of ["from-git/use.mjs", "from-git/use.cjs"]) {
    assert.equal(await run(process.execPath, file), "true\n");
  }
});
