// Makes the concurrent calls that clients/pipelining/caller.py requests.

import { createInterface } from "node:readline";

import { Client, KvError } from "../src/node.js";

const [mode, transport] = process.argv.slice(2) as [string, "grpc" | "grpc-web"];
const client = new Client({ transport, pipelining: mode !== "off" });
const headers = mode === "header" ? { "x-caller": "1" } : undefined;

async function run([method, key = "", value = "", timeoutMs, cancelMs]: string[]): Promise<string> {
  const options = { headers, timeoutMs: Number(timeoutMs), signal: cancelMs === "0" ? undefined : AbortSignal.timeout(Number(cancelMs)) };
  try {
    const entry = method === "put" ? { version: await client.putText(key, value, options), text: value } : await client.get(key, options);
    return entry === undefined ? "missing" : `ok ${entry.version} ${entry.text}`;
  } catch (error) {
    if (!(error instanceof KvError)) {
      throw error;
    }
    return error.kind === "outcome-unknown" ? "unknown" : "failed";
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  for (const call of line.split(";")) {
    const [id, ...words] = call.split(" ");
    void run(words).then((outcome) => console.log(id, outcome));
  }
}
client.close();
