// The results of the key history methods.

import { create } from "@bufbuild/protobuf";

import { ItemSchema, type HistoryPolicy as PolicyMessage, type KeyVersion as VersionMessage } from "../gen/kvstore/v1/kv_pb.js";
import { Entry } from "./entry.js";
import { KvError } from "./errors.js";

/** The limits and the state of the history of a prefix. */
export interface HistoryPolicy {
  readonly prefix: string;
  /** The number of versions that each key keeps, including the newest. */
  readonly versions: number;
  /** How long a version is kept after it was replaced or deleted, in seconds. */
  readonly keep: number;
  /** True once the values that existed before the policy have been recorded. */
  readonly ready: boolean;
  /** The earliest time that `planRollback` accepts, or `undefined` until the policy is ready. */
  readonly earliest: Date | undefined;
  /** The estimated size of one replica, or `undefined` if it is unknown or the user may not see it. */
  readonly sizeBytes: number | undefined;
}

/** Indexed by the numbers of the protobuf enum. */
const OPERATIONS = ["unknown", "existing", "put", "patch", "add", "delete", "expire", "lease_end", "rollback"] as const;

/** What created a version. `existing` is a value from before the policy, and `unknown` an operation of a newer server. */
export type HistoryOperation = (typeof OPERATIONS)[number];

/** One change of a key. */
export interface KeyVersion {
  readonly key: string;
  /** Orders the key's changes. A removal has a version too. */
  readonly version: bigint;
  /** What the change stored, with the TTL that it had then, or `undefined` if the change removed the key. */
  readonly entry: Entry | undefined;
  readonly operation: HistoryOperation;
  /** The time of the change, by the clock of the node that received it. */
  readonly time: Date;
  /** The authenticated user. Empty without authentication, and if no user made the change. */
  readonly user: string;
  readonly comment: string;
  /** The version before this one, if the history has it. */
  readonly previousVersion: bigint | undefined;
  /** The version that a rollback of one key has restored. */
  readonly restoredVersion: bigint | undefined;
  /** True for the oldest retained version, if earlier versions were trimmed or purged. */
  readonly truncated: boolean;
}

/** Returns one key to a past version. */
export interface RollbackStep {
  readonly key: string;
  /** The version to restore, or `0n` to delete the key. */
  readonly toVersion: bigint;
  /** The version that the key must still have, or `0n` if it must still be missing. */
  readonly ifVersion: bigint;
}

/** The changes that would return a prefix to its state at a time. */
export interface RollbackPlan {
  /** The steps in key order. Each page is applied as one transaction. */
  readonly pages: readonly (readonly RollbackStep[])[];
  /** The keys whose history does not reach that time. */
  readonly unreachableKeys: readonly string[];
  /** The changed keys that the plan leaves alone, because they had a lease then or have one now. */
  readonly leasedKeys: readonly string[];
}

/** Returns a response field that every node sets. */
export function required<T>(field: T | undefined, name: string): T {
  if (field === undefined) {
    throw new KvError("other", "INTERNAL", "", `the node returned no ${name}`);
  }
  return field;
}

export function policyOf({ prefix, versions, keepSeconds, ready, earliestMs, sizeBytes }: PolicyMessage): HistoryPolicy {
  return {
    prefix,
    versions,
    keep: keepSeconds,
    ready,
    earliest: earliestMs === undefined ? undefined : new Date(Number(earliestMs)),
    sizeBytes: sizeBytes === undefined ? undefined : Number(sizeBytes),
  };
}

export function keyVersionOf(message: VersionMessage): KeyVersion {
  const { key, version, content, ttl, lease, user, comment, previousVersion, restoredVersion, truncated } = message;
  const entry = message.deleted ? undefined : new Entry(create(ItemSchema, { key, version, content, ttl, lease }));
  const operation = OPERATIONS[message.operation] ?? "unknown";
  const time = new Date(Number(message.timeMs));

  return { key, version, entry, operation, time, user, comment, previousVersion, restoredVersion, truncated };
}
