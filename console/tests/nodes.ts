// Nodes that a test starts for itself.

import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";

export const PROGRAM = process.env.KVSTORE ?? "kvstore";
const START_MAX_MS = 30_000;

/** Returns ports that are free at this moment. */
export async function freePorts(count: number): Promise<number[]> {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const ports = servers.map((server) => (server.address() as AddressInfo).port);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return ports;
}

/** Starts a node in `directory`, ignoring settings from the environment. */
export function start(directory: string, settings: Record<string, string | number>): ChildProcess {
  const given = Object.entries(settings).flatMap(([key, value]) => ["--set", `${key}=${value}`]);
  const options = { cwd: directory, env: { PATH: process.env.PATH }, stdio: "ignore" } as const;
  return spawn(PROGRAM, ["serve", ...given], options);
}

/** Waits until the node at `url` passes its readiness probe. */
export async function waitUntilReady(url: string): Promise<void> {
  const deadline = Date.now() + START_MAX_MS;
  while (!(await fetch(`${url}/actuator/health/readiness`).catch(() => undefined))?.ok) {
    assert.ok(Date.now() < deadline, "the node does not become ready");
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
}

/** Kills the nodes that still run. */
export async function end(nodes: ChildProcess[]): Promise<void> {
  const running = nodes.filter(({ exitCode, signalCode }) => exitCode === null && !signalCode);
  const ended = running.map((node) => once(node, "exit"));
  for (const node of running) {
    node.kill("SIGKILL");
  }
  await Promise.all(ended);
}
