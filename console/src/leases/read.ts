// Reads leases and their keys.

import { type Entry, kv, kvService } from "../api.js";
import { plainText } from "../notation.js";
import { bytes, preview } from "../text.js";

const PAGE_LEASES = 20;
const TIMEOUT_MS = 10_000;

/** What a leased key says about its holder, if the key is a lock. */
export interface Holder {
  readonly value: string;
  readonly token: bigint;
}

export async function readPage(pageToken: string, signal: AbortSignal) {
  const call = { signal, timeoutMs: TIMEOUT_MS };
  const page = await kvService.listLeases({ limit: PAGE_LEASES, pageToken }, call);
  return { ...page, readAt: performance.now() };
}

function describeValue({ raw, text = plainText(raw) }: Entry): string {
  return text === undefined ? `raw, ${bytes(raw?.length ?? 0)}` : preview(text);
}

/** Reads a lease with its keys, and the values of the first keys. Returns null if it has ended. */
export async function readLease(id: bigint, values: number, signal: AbortSignal) {
  const call = { signal, timeoutMs: TIMEOUT_MS };
  const lease = await kv.getLease(id, { keys: true, ...call });
  if (!lease) {
    return null;
  }
  const readAt = performance.now();
  const holders = new Map<string, Holder>();
  for (const key of lease.keys.slice(0, values)) {
    const entry = await kv.get(key, call);
    // The lock may have passed to another holder between the two reads.
    if (entry?.lease === id) {
      holders.set(key, { value: describeValue(entry), token: entry.version });
    }
  }
  return { ...lease, holders, readAt };
}

let queue: Promise<unknown> = Promise.resolve();

/** Reads the details of a list row. Rows take turns, because each read queries every shard. */
export function readRow(id: bigint, signal: AbortSignal) {
  const result = queue.then(() => readLease(id, 1, signal));
  queue = result.catch(() => undefined);
  return result;
}
