// A cache that mirrors a prefix, so reads need no network call: KVSTORE_ENDPOINTS=http://127.0.0.1:9090 node examples/cache.mjs
import { realpathSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";

import { applyChange, Client } from "@kvstore/client";

/** The entries under a prefix. */
export class Cache {
  #entries = new Map();
  /** The same map, except while a snapshot is loading. */
  #newest = new Map();
  #end = new AbortController();

  /** Resolves when all entries are loaded. The cache then applies changes until `close`. */
  async open(kv, prefix) {
    const changes = kv.watch({ prefixes: [prefix], state: true, progress: true, signal: this.#end.signal });
    for (let change; change?.kind !== "progress"; ) {
      change = (await changes.next()).value;
      this.#apply(change);
    }
    this.followed = this.#follow(changes);
  }

  /** `followed` rejects if the watch fails, which leaves the cache stale. */
  async #follow(changes) {
    try {
      for await (const change of changes) {
        this.#apply(change);
      }
    } catch (error) {
      if (!this.#end.signal.aborted) {
        throw error;
      }
    }
  }

  #apply(change) {
    if (change.kind === "reset") {
      this.#newest = new Map(); // Readers keep the old entries until the new ones are complete.
    } else if (change.kind === "progress") {
      this.#entries = this.#newest;
    } else {
      applyChange(this.#newest, change);
    }
  }

  get(key) {
    return this.#entries.get(key)?.json();
  }

  close() {
    this.#end.abort();
  }
}

async function main() {
  const kv = new Client();
  const color = "example/settings/color";
  await kv.put(color, "red");
  const settings = new Cache();
  await settings.open(kv, "example/settings/");
  console.log("at first:", settings.get(color));

  await kv.put(color, "blue", { ttl: 1 });
  while (settings.get(color) !== "blue") {
    await setTimeout(10);
  }
  console.log("changed: blue");
  while (settings.get(color) !== undefined) {
    await setTimeout(10);
  }
  console.log("expired: true");
  settings.close();
  await settings.followed;
  kv.close();
}

// Skip the demo when another module imports the class.
if (realpathSync(process.argv[1]) === fileURLToPath(import.meta.url)) await main();
