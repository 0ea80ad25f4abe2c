// The results of the feed methods, and their conversion from protobuf.

import { EventKind, type Feed, type FeedChange as ChangeMessage, type ReadFeedResponse } from "../gen/kvstore/v1/kv_pb.js";
import { Entry } from "./entry.js";

/** A change to one key. */
export type FeedChange = {
  readonly key: string;
  /** The version of the put or delete, or of the value that has expired. */
  readonly version: bigint;
  /** The commit time, which all changes of a transaction share. It is `undefined` for a key of the current contents. */
  readonly time: Date | undefined;
} & ({ readonly kind: "put"; readonly entry: Entry } | { readonly kind: "deleted" | "expired" });

/** A batch of a feed. */
export interface FeedBatch {
  /** True if changes were dropped, or a feed with `state` begins. Discard your copy of the keys. The batch has no changes. */
  readonly reset: boolean;
  /** The changes of whole transactions, in order for each key. */
  readonly changes: readonly FeedChange[];
  /** True if a copy is not yet a complete state of the prefix after this batch. */
  readonly partial: boolean;
  /** Acknowledges the batch. Empty if the wait of `readFeed` has ended without a batch. */
  readonly token: string;
  /** True if the wait of `readFeed` has ended while another lease holds the feed. */
  readonly busy: boolean;
}

/** A feed and its lag. */
export interface FeedInfo {
  readonly name: string;
  /** The prefix of the keys, or `undefined` if the user may not read them. */
  readonly prefix: string | undefined;
  /** Seconds for which an unacknowledged change is kept. */
  readonly keep: number;
  /** The most bytes of unacknowledged changes. */
  readonly maxBytes: number;
  /** True if the feed delivers the current contents after a reset. */
  readonly state: boolean;
  /** The user who may consume the feed, if any. */
  readonly user: string | undefined;
  /** The age of the oldest unacknowledged change, or 0 if there is none. */
  readonly lagSeconds: number;
  /** The size of the unacknowledged changes. */
  readonly lagBytes: number;
  /** The lease of the current consumer, if any. */
  readonly lease: bigint | undefined;
  /** Why the feed has dropped changes and stopped, or `undefined` if it is running. */
  readonly stopped: string | undefined;
}

export function batchOf({ reset, changes, partial, token, busy }: ReadFeedResponse): FeedBatch {
  return { reset, changes: changes.flatMap(changeOf), partial, token, busy };
}

function changeOf({ kind, item, timeMs }: ChangeMessage): FeedChange | [] {
  if (item === undefined) {
    return [];
  }
  const common = { key: item.key, version: item.version, time: timeMs === 0n ? undefined : new Date(Number(timeMs)) };
  if (kind === EventKind.PUT) {
    return { kind: "put", ...common, entry: new Entry(item) };
  }
  return { kind: kind === EventKind.EXPIRED ? "expired" : "deleted", ...common };
}

export function feedInfoOf({ name, prefix, keep, maxBytes, state, user, lagSeconds, lagBytes, lease, stopped }: Feed): FeedInfo {
  const definition = { name, prefix, keep, maxBytes: Number(maxBytes), state, user: user || undefined };
  return { ...definition, lagSeconds, lagBytes: Number(lagBytes), lease, stopped: stopped || undefined };
}
