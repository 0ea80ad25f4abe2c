// Rejects arguments that protobuf cannot encode, with the same error reasons as the server.

import type { CommentOptions, Entries } from "./client-options.js";
import type { Entry } from "./entry.js";
import { invalid } from "./errors.js";
import { isPlainObject, typeName } from "./options.js";
import type { ExpiryOptions } from "./transact.js";

const U32_MAX = 0xffff_ffff;
const U64_MAX = 0xffff_ffff_ffff_ffffn;

/**
 * Validates a string for UTF-8. `TextEncoder` would replace a lone surrogate, which could make two different keys
 * equal.
 */
export function text(value: unknown, what: string, reason: string): string {
  if (typeof value !== "string" || !value.isWellFormed()) {
    throw invalid(reason, `${what} must be a string without lone surrogates`);
  }
  return value;
}

export function keyText(key: unknown): string {
  return text(key, "a key", "INVALID_KEY");
}

export function valueText(value: unknown): string {
  return text(value, "a value", "INVALID_JSON");
}

export function pointerText(pointer: unknown): string {
  return text(pointer, "a pointer", "INVALID_POINTER");
}

export function pointerOf({ pointer }: { pointer?: string | undefined }): { pointer?: string } {
  return pointer === undefined ? {} : { pointer: pointerText(pointer) };
}

export function commentOf({ comment }: CommentOptions): { comment?: string } {
  return comment === undefined ? {} : { comment: text(comment, "comment", "INVALID_REQUEST") };
}

export type Members = Readonly<Record<string, unknown>>;

/** Returns the only one of `names` that is set, or throws. */
export function only<N extends string>(given: Members, names: readonly N[], what: string): N {
  const [name, ...more] = names.filter((name) => given[name] !== undefined);
  if (name === undefined || more.length > 0) {
    throw invalid("INVALID_REQUEST", `${what} must have one of ${names.join(", ")}`);
  }
  return name;
}

/** Copies the bytes, so that a retry stores the same value as the first attempt. */
export function rawBytes(value: unknown): Uint8Array {
  if (!(value instanceof Uint8Array)) {
    throw invalid("INVALID_VALUE", "the raw value must be a Uint8Array");
  }
  return new Uint8Array(value);
}

export function uint(name: string, value: number, reason: string, max = U32_MAX): number {
  if (!Number.isInteger(value) || value < 0 || value > max) {
    throw invalid(reason, `${name} is ${value}; it must be a whole number from 0 to ${max}`);
  }
  return value;
}

export function version(name: string, value: unknown): bigint {
  return uint64(name, value, "INVALID_VERSION");
}

/** Validates the version of a condition. An absent version usually stands for a missing entry, as in `entry?.version`. */
export function expectedVersion(name: string, value: unknown): bigint {
  if (value === undefined || value === null) {
    const remedy = "pass the result of get as ifUnchanged, or in a txn to unchanged(key, entry); for no condition, omit it";
    throw invalid("INVALID_VERSION", `${name} is ${value}, which is not a version; ${remedy}`);
  }
  return version(name, value);
}

/** Returns the version that `key` has if it is still as a read returned it. */
export function entryVersion(name: string, key: string, entry: Entry | undefined): bigint {
  if (entry === undefined) {
    return 0n;
  }

  if (typeof entry?.version !== "bigint" || entry.key !== key) {
    const given = typeof entry?.version === "bigint" ? `the entry of ${JSON.stringify(entry.key)}` : typeName(entry);
    throw invalid("INVALID_OPTION", `${name} needs the awaited result of get(${JSON.stringify(key)}), not ${given}`);
  }
  return version(name, entry.version);
}

export function pairsOf(entries: Entries<unknown>): [string, unknown][] {
  if (!(entries instanceof Map) && !isPlainObject(entries)) {
    throw invalid("INVALID_REQUEST", "entries must be an object or a Map; convert a list of pairs with new Map(pairs)");
  }
  return entries instanceof Map ? [...entries] : Object.entries(entries);
}

export function leaseId(value: unknown): bigint {
  return uint64("the lease id", value, "INVALID_REQUEST");
}

function uint64(name: string, value: unknown, reason: string): bigint {
  if (typeof value !== "bigint" || value < 0n || value > U64_MAX) {
    throw invalid(reason, `${name} is ${String(value)}; it must be a bigint from 0n to ${U64_MAX}n`);
  }
  return value;
}

export function expiry({ ttl }: { ttl?: number | undefined }): { ttl?: number } {
  return ttl === undefined ? {} : { ttl: ttlSeconds(ttl) };
}

/** Returns the fields that set the lifetime of a put's key. */
export function lifetime({ ttl, keepTtl, lease }: ExpiryOptions): { ttl: number | undefined; keepTtl: boolean; lease: bigint | undefined } {
  return { ttl: ttl === undefined ? undefined : ttlSeconds(ttl), keepTtl: keepTtl === true, lease: lease === undefined ? undefined : leaseId(lease) };
}

/** Only `null` removes the TTL, so that a forgotten argument does not make a key permanent. */
export function touchTtl(ttl: unknown): { ttl?: number } {
  return ttl === null ? {} : { ttl: ttlSeconds(ttl as number) };
}

/** Rounds the ttl up to whole seconds, so that the key never expires early. */
export function ttlSeconds(ttl: number): number {
  if (!Number.isFinite(ttl) || ttl < 0 || ttl > U32_MAX) {
    throw invalid("INVALID_TTL", `ttl is ${ttl}; it must be a number of seconds above 0 and at most ${U32_MAX}`);
  }
  return Math.ceil(ttl);
}

/** Rounds an optional duration up to whole seconds. */
export function optionalSeconds(name: string, value: number | undefined): number | undefined {
  return optionalUint(name, typeof value === "number" && value > 0 ? Math.ceil(value) : value);
}

export function optionalUint(name: string, value: number | undefined): number | undefined {
  return value === undefined ? undefined : uint(name, value, "INVALID_REQUEST");
}

export function queueName(name: unknown): string {
  return text(name, "a queue's name", "INVALID_REQUEST");
}

/** Returns the claim of a job, or the claim itself. */
export function claimText(job: unknown): string {
  return text((job as Members | undefined)?.["claim"] ?? job, "a claim", "INVALID_TOKEN");
}

/**
 * Returns the caller's request id, or else a random one. It is generated once per call, so that all retries share it.
 */
export function idOf(requestId: string | undefined): string {
  return requestId === undefined ? randomId() : text(requestId, "requestId", "INVALID_REQUEST_ID");
}

const ID_DIGITS = 32;
const IDS_PER_BATCH = 128;

/** The random hex digits that no id has used yet. They are generated in batches, because each call for randomness is slow. */
let unusedDigits = "";

/** Returns 128 random bits. `crypto.randomUUID` has fewer, and is unavailable on pages served over plain HTTP. */
function randomId(): string {
  unusedDigits ||= crypto.getRandomValues(new Uint8Array((IDS_PER_BATCH * ID_DIGITS) / 2)).toHex();
  const id = unusedDigits.slice(0, ID_DIGITS);
  unusedDigits = unusedDigits.slice(ID_DIGITS);
  return id;
}
