// The results of the key history methods.

import { create } from "@bufbuild/protobuf";

import { ItemSchema, type HistoryPolicy as PolicyMessage, type KeyVersion as VersionMessage } from "../gen/kvstore/v1/kv_pb.js";
import { Entry } from "./entry.js";
import { KvError } from "./errors.js";

/** The limits and the state of the history of a prefix or a pattern. */
export interface HistoryPolicy {
  /** The prefix of the covered keys, or the text of `pattern` if the policy has one. */
  readonly prefix: string;
  /** The pattern of the covered keys. Absent if the policy has a prefix. */
  readonly pattern?: string;
  /** The character that ends a segment of the pattern. */
  readonly delimiter?: string;
  /** The number of versions that each key keeps, including the newest. */
  readonly versions: number;
  /** How long a version is kept after it was replaced or deleted, in seconds. */
  readonly keep: number;
  /** True once the values that existed before the policy have been recorded. */
  readonly ready: boolean;
  /** The earliest time that `planRollback` accepts, or `undefined` until the policy is ready. */
  readonly earliest: Date | undefined;
  /** The earliest time that `getAt` and `rangeAt` accept. Absent until the policy is ready. */
  readonly consistentSince?: Date;
  /** The time until which earlier, higher limits still apply. Absent outside a grace period. */
  readonly graceUntil?: Date;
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
  /** The time of the change. All changes of a transaction have one time. */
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
  /** The TTL in seconds that the last touch gave the value, or 0 if it made the value permanent. Absent if untouched. */
  readonly touchedTtl?: number;
}

/** Returns one key to a past version. */
export interface RollbackStep {
  readonly key: string;
  /** The version to restore, or `0n` to delete the key. */
  readonly toVersion: bigint;
  /** The version that the key must still have, or `0n` if it must still be missing. */
  readonly ifVersion: bigint;
  /** The restored value's TTL in seconds, where 0 means none. If it is absent, the version's last TTL starts again. */
  readonly ttl?: number | undefined;
}

/** The changes that would return a prefix to its state at a time. */
export interface RollbackPlan {
  /** The steps in key order. Each page is applied as one transaction. */
  readonly pages: readonly (readonly RollbackStep[])[];
  /** The keys whose history does not reach that time. */
  readonly unreachableKeys: readonly string[];
  /** The changed keys that the plan leaves alone, because they had a lease then or have one now. */
  readonly leasedKeys: readonly string[];
  /** True if the time is before the policy's `consistentSince`, so the plan may include only part of a transaction. */
  readonly approximate?: boolean;
}

/** Returns a response field that every node sets. */
export function required<T>(field: T | undefined, name: string): T {
  if (field === undefined) {
    throw new KvError("other", "INTERNAL", "", `the node returned no ${name}`);
  }
  return field;
}

export function policyOf(message: PolicyMessage): HistoryPolicy {
  const { prefix, pattern, delimiter, versions, keepSeconds, ready, earliestMs, consistentSinceMs, graceUntilMs, sizeBytes } = message;
  return {
    prefix,
    versions,
    keep: keepSeconds,
    ready,
    earliest: earliestMs === undefined ? undefined : new Date(Number(earliestMs)),
    sizeBytes: sizeBytes === undefined ? undefined : Number(sizeBytes),
    ...(pattern !== "" && { pattern, delimiter }),
    ...(consistentSinceMs !== undefined && { consistentSince: new Date(Number(consistentSinceMs)) }),
    ...(graceUntilMs !== undefined && { graceUntil: new Date(Number(graceUntilMs)) }),
  };
}

export function keyVersionOf(message: VersionMessage): KeyVersion {
  const { key, version, content, ttl, lease, user, comment, previousVersion, restoredVersion, truncated, touchedTtl } = message;
  const entry = message.deleted ? undefined : new Entry(create(ItemSchema, { key, version, content, ttl, lease }));
  const operation = OPERATIONS[message.operation] ?? "unknown";
  const time = new Date(Number(message.timeMs));
  const touched = touchedTtl !== undefined && { touchedTtl };

  return { key, version, entry, operation, time, user, comment, previousVersion, restoredVersion, truncated, ...touched };
}

/** Returns the entry of a past read, with the lifetime of that time. */
export function pastEntryOf({ key, version, content, ttl, lease, touchedTtl }: VersionMessage): Entry {
  const lifetime = touchedTtl === undefined ? { ttl, lease } : { ttl: touchedTtl || undefined };
  return new Entry(create(ItemSchema, { key, version, content, ...lifetime }));
}
