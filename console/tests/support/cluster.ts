// A cluster with users, API clients and a browser.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";

import { createClient } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";
import type { Browser, Page } from "playwright-core";

import { Client } from "../../../clients/typescript/src/browser.js";
import { AdminService, MaintenanceService } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { launch, type VisitOptions, visit } from "./browser.js";
import { PROGRAM, reservePorts, type Settings, TestNode } from "./nodes.js";
import { type Site, serve } from "./site.js";
import { eventually } from "./wait.js";

const USERS = {
  admin: { user: "grace", role: "admin" },
  observer: { user: "oncall", role: "observer" },
  prefix: { user: "ada", role: "orders" },
};
export type Role = keyof typeof USERS;

/** The prefix that the `prefix` user may read and write. */
export const PREFIX = "orders/";
const ZONES = ["eu-west-1a", "eu-west-1b", "eu-west-1c"];

export interface ClusterOptions {
  /** The nodes are named n1, n2 and so on. More than three nodes start with 16 shards. */
  readonly nodes?: number;
  /** The other nodes join n1, instead of being initial members. */
  readonly join?: boolean;
  /** Requires authentication, and creates a user with a token for each `Role`. */
  readonly auth?: boolean;
  /** Spreads the nodes over three zones. */
  readonly zones?: boolean;
  /** Sets `kvstore.backup.url` to a shared directory. */
  readonly backups?: boolean;
  readonly settings?: Settings;
}

export class Cluster {
  readonly tokens: Record<Role, string> = { admin: "", observer: "", prefix: "" };
  /** Clients for n1, with all permissions. */
  readonly kv: Client;
  readonly admin;
  readonly maintenance;
  #browser: Promise<Browser> | undefined;

  constructor(
    readonly directory: string,
    readonly nodes: readonly TestNode[],
    /** The proxy in front of n1 that `visit` uses. */
    readonly site: Site,
    readonly auth: boolean,
  ) {
    const transport = createGrpcWebTransport({
      baseUrl: this.node("n1").http,
      fetch: (url, init) => this.fetch(String(url), init),
    });
    this.kv = new Client({
      endpoints: [this.node("n1").http],
      connect: () => ({ transport }),
      timeoutMs: 60_000,
    });
    this.admin = createClient(AdminService, transport);
    this.maintenance = createClient(MaintenanceService, transport);
  }

  /** The console's URL, with a trailing slash. */
  get url(): string {
    return this.site.url;
  }

  /** The environment in which the CLI connects to n1 as an administrator. */
  get env(): NodeJS.ProcessEnv {
    return {
      PATH: process.env.PATH,
      KVSTORE_TIMEOUT: "60s",
      KVSTORE_ENDPOINTS: `${this.auth ? "https" : "http"}://${this.node("n1").grpc}`,
      ...(this.auth && { KVSTORE_SECURITY_DIR: join(this.directory, "security/admin") }),
    };
  }

  node(id: string): TestNode {
    return this.nodes.find((node) => node.id === id) ?? assert.fail(`there is no node ${id}`);
  }

  /** Runs the CLI as an administrator, and returns its output. */
  async cli(...args: string[]): Promise<string> {
    const options = { cwd: this.directory, env: this.env, maxBuffer: 1 << 28 };
    return (await promisify(execFile)(PROGRAM, args, options)).stdout.trim();
  }

  /** Runs a command from a page in a shell, which tests its quoting. Returns its output. */
  async shell(command: string): Promise<string> {
    const args = ["--norc", "-c", `kvstore() { "$0" "$@"; }; ${command}`, PROGRAM];
    return (await promisify(execFile)("bash", args, { cwd: this.directory, env: this.env })).stdout;
  }

  /** Sends an HTTP request to n1 as an administrator. */
  fetch(path: string, init: RequestInit = {}): Promise<Response> {
    const headers = new Headers(init.headers);
    if (this.auth && !headers.has("authorization")) {
      headers.set("authorization", `Bearer ${this.tokens.admin}`);
    }
    return fetch(new URL(path, this.node("n1").http), { ...init, headers });
  }

  /** Creates a user with one role, and returns a token. */
  async addUser(user: string, role: string): Promise<string> {
    await this.cli("user", "set", user, "--role", role);
    return this.cli("token", "create", user, "--ttl", "90d");
  }

  /** Opens the console at a fragment or a full URL, by default as an administrator. */
  async visit(
    to: string,
    body: (page: Page) => Promise<unknown>,
    { as = "admin", ...options }: VisitOptions & { as?: Role } = {},
  ): Promise<void> {
    assert.ok(this.auth || as === "admin", "roles need a cluster with `auth`");
    this.#browser ??= launch();
    await visit(await this.#browser, new URL(to, this.url).href, body, {
      token: this.tokens[as],
      ...options,
    });
  }

  async stop(): Promise<void> {
    this.kv.close();
    this.site.close();
    await Promise.all(this.nodes.map((node) => node.kill()));
    await rm(this.directory, { recursive: true, force: true });
    await (await this.#browser)?.close();
  }
}

/** Starts a cluster, and waits until all nodes are up and all shards have a leader. */
export async function startCluster(options: ClusterOptions = {}): Promise<Cluster> {
  const { nodes: size = 1, auth = false } = options;
  const directory = await mkdtemp(join(tmpdir(), "kvstore-console-"));
  const nodes = await Promise.all(
    Array.from(
      { length: size },
      async (_, index) => new TestNode(`n${index + 1}`, directory, await reservePorts()),
    ),
  );
  for (const [index, node] of nodes.entries()) {
    Object.assign(
      node.settings,
      options.join && index > 0 && { "kvstore.cluster.join": nodes[0]?.grpc },
      !options.join &&
        size > 1 && {
          "kvstore.cluster.members": nodes.map(({ id, grpc }) => `${id}=${grpc}`).join(),
        },
      size > 3 && { "kvstore.hash-ring.split-at-start": true },
      auth && { "kvstore.security.dir": `security/${node.id}` },
      options.zones && { "kvstore.node.zone": ZONES[index % ZONES.length] },
      options.backups && { "kvstore.backup.url": join(directory, "backups") },
      options.settings,
    );
  }
  const cluster = new Cluster(directory, nodes, await serve((nodes[0] as TestNode).http), auth);
  try {
    await bootstrap(cluster);
  } catch (thrown) {
    await cluster.stop();
    throw thrown;
  }
  return cluster;
}

async function bootstrap(cluster: Cluster): Promise<void> {
  if (cluster.auth) {
    await cluster.cli(
      "cert",
      "create",
      "--out",
      "security",
      ...cluster.nodes.map(({ id }) => `${id}=127.0.0.1`),
    );
  }
  await Promise.all(cluster.nodes.map((node) => node.start()));
  if (cluster.auth) {
    await eventually(() =>
      cluster.cli("role", "set", USERS.prefix.role, "--read", PREFIX, "--write", PREFIX),
    );
    for (const [name, { user, role }] of Object.entries(USERS)) {
      cluster.tokens[name as Role] = await cluster.addUser(user, role);
    }
  }
  await eventually(async () => {
    const { nodes } = await cluster.admin.listNodes({});
    const { shards } = await cluster.admin.listShards({});
    return (
      nodes.every(({ state }) => state === "up") && shards.every(({ leader }) => leader !== "")
    );
  });
}
