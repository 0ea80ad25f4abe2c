// Rejects arguments that protobuf cannot encode, with the same error reasons as the server.

import { invalid } from "./errors.js";

const U32_MAX = 0xffff_ffff;
const U64_MAX = 0xffff_ffff_ffff_ffffn;

/**
 * Validates a string for UTF-8. `TextEncoder` would replace a lone surrogate, which could make two different keys
 * equal.
 */
export function text(value: unknown, what: string, reason: string): string {
  if (typeof value !== "string" || /\p{Surrogate}/u.test(value)) {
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
  if (typeof value !== "bigint" || value < 0n || value > U64_MAX) {
    throw invalid("INVALID_VERSION", `${name} is ${String(value)}; it must be a bigint from 0n to ${U64_MAX}n`);
  }
  return value;
}

/** Rounds the ttl up to whole seconds, so that the key never expires early. */
export function expiry({ ttl }: { ttl?: number | undefined }): { ttl?: number } {
  if (ttl === undefined) {
    return {};
  }
  if (!Number.isFinite(ttl) || ttl < 0 || ttl > U32_MAX) {
    throw invalid("INVALID_TTL", `ttl is ${ttl}; it must be a number of seconds above 0 and at most ${U32_MAX}`);
  }
  return { ttl: Math.ceil(ttl) };
}

/**
 * Returns the caller's request id, or else a random one. It is generated once per call, so that all retries share it.
 */
export function idOf(requestId: string | undefined): string {
  return requestId === undefined ? randomId() : text(requestId, "requestId", "INVALID_REQUEST_ID");
}

/** Returns 128 random bits. `crypto.randomUUID` has fewer, and is unavailable on pages served over plain HTTP. */
function randomId(): string {
  return Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
}
