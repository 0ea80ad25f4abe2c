// Server processes that a test starts for itself.

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:net";

import { eventually } from "./wait.js";

export const PROGRAM = process.env.KVSTORE ?? "kvstore";
const LOG_CHARS_MAX = 8_000;

export type Settings = Record<string, string | number | boolean>;

const running = new Set<ChildProcess>();
process.on("exit", () => {
  for (const child of running) {
    child.kill("SIGKILL");
  }
});
process.on("SIGTERM", () => process.exit(143));

/**
 * Returns the first of two free ports. They are below the ephemeral range, so that no outgoing
 * connection takes them. A third port stays bound, which reserves the pair against other tests.
 */
export async function reservePorts(): Promise<number> {
  return eventually(async () => {
    const first = 12_000 + 3 * randomInt(2_500);
    await once(
      createServer()
        .unref()
        .listen(first + 2, "127.0.0.1"),
      "listening",
    );
    for (const port of [first, first + 1]) {
      const probe = createServer().listen(port, "127.0.0.1");
      await once(probe, "listening");
      await once(probe.close(), "close");
    }
    return first;
  });
}

export class TestNode {
  /** The URL of the HTTP port, without a trailing slash. */
  readonly http: string;
  /** The host and port for gRPC. */
  readonly grpc: string;
  readonly settings: Settings;
  process: ChildProcess | undefined;
  #log = "";

  constructor(
    readonly id: string,
    readonly directory: string,
    port: number,
  ) {
    this.http = `http://127.0.0.1:${port}`;
    this.grpc = `127.0.0.1:${port + 1}`;
    this.settings = {
      "server.port": port,
      "kvstore.grpc.port": port + 1,
      "kvstore.node.id": id,
      "kvstore.node.host": "127.0.0.1",
      "kvstore.storage.data-dir": `data/${id}`,
    };
  }

  /** Starts or restarts the node, ignoring settings from the environment, and waits for a health probe. */
  async start(health: "readiness" | "liveness" = "readiness"): Promise<void> {
    const flags = Object.entries(this.settings).flatMap(([key, value]) => [
      "--set",
      `${key}=${value}`,
    ]);
    const child = spawn(PROGRAM, ["serve", ...flags], {
      cwd: this.directory,
      env: { PATH: process.env.PATH },
    });
    await once(child, "spawn");
    this.process = child;
    running.add(child);
    child.on("close", () => running.delete(child));
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (text) => {
        this.#log = (this.#log + text).slice(-LOG_CHARS_MAX);
      });
    }
    const probe = () =>
      fetch(`${this.http}/actuator/health/${health}`, { signal: AbortSignal.timeout(5_000) });
    const settled = await eventually(async () => !running.has(child) || (await probe()).ok).catch(
      () => false,
    );
    assert.ok(settled && running.has(child), `${this.id} did not become ready:\n${this.#log}`);
  }

  async kill(): Promise<void> {
    if (this.process && running.has(this.process)) {
      this.process.kill("SIGKILL");
      await once(this.process, "close");
    }
  }
}
