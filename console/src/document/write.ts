// Conditional writes. A write succeeds only if the key still has the version that the user saw.

import { type Entry, errorOf, type KvError, kv } from "../api.js";
import { etcdMode } from "../notation.js";
import { hex } from "./hex.js";
import { type Content, contentOf } from "./layout.js";

/** The state of a key that a write replaces. */
export interface Base {
  /** 0 if the key does not exist. */
  readonly version: bigint;
  /** Undefined if the key does not exist, or if the user may not read it. */
  readonly entry: Entry | undefined;
}

export interface Write {
  readonly key: string;
  readonly base: Base;
  readonly content: Content;
  /** A number is a TTL in seconds. */
  readonly expiry: "keep" | "never" | number;
  readonly comment?: string | undefined;
}

/** True if a write changes only the expiry. Touch creates no version, so it cannot have a comment. */
export function isTouch({ base, content, expiry }: Write): boolean {
  // etcd mode has no Touch.
  return !etcdMode && expiry !== "keep" && content === contentOf(base.entry);
}

export function baseOf(entry: Entry | undefined): Base {
  return { version: entry?.version ?? 0n, entry };
}

/** Returns the state of a key after a version mismatch. */
export async function currentBase(
  key: string,
  mismatch: KvError,
  readable: boolean,
): Promise<Base> {
  return readable
    ? baseOf(await kv.get(key))
    : { version: BigInt(mismatch.metadata.actual ?? 0), entry: undefined };
}

export function newRequestId(): string {
  return hex(crypto.getRandomValues(new Uint8Array(16)));
}

/** Returns a function that sends the same request on every call, and so applies it at most once. */
function prepare(write: Write): () => Promise<bigint> {
  const { key, base, content, expiry, comment } = write;
  const conditions = { ifVersion: base.version, requestId: newRequestId() };
  const put = (lifetime: Parameters<typeof kv.putText>[2]) => () =>
    typeof content === "string"
      ? kv.putText(key, content, { ...conditions, ...lifetime, comment })
      : kv.putRaw(key, content, { ...conditions, ...lifetime, comment });
  const ttl = typeof expiry === "number" ? expiry : undefined;
  if (base.version === 0n) {
    return put({ ttl });
  }
  if (expiry !== "keep") {
    return isTouch(write) ? () => kv.touch(key, ttl ?? null, conditions) : put({ ttl });
  }
  // This is needed even if the key had no TTL, because Touch adds one without a new version.
  return put({ keepTtl: true });
}

/** Sends writes. Repeating a write whose outcome is unknown reuses its request id. */
export class Writer {
  #unresolved: { write: Write; send: () => Promise<bigint> } | undefined;

  /** True if this write may already have been applied. */
  isUnresolved(write: Write): boolean {
    const fields = ["key", "base", "content", "expiry"] as const;
    return fields.every((field) => this.#unresolved?.write[field] === write[field]);
  }

  /** Returns the key's new version. */
  async send(write: Write): Promise<bigint> {
    const send = (this.isUnresolved(write) && this.#unresolved?.send) || prepare(write);
    try {
      return await send();
    } catch (thrown) {
      if (errorOf(thrown).kind === "outcome-unknown") {
        this.#unresolved = { write, send };
      }
      throw thrown;
    }
  }
}
