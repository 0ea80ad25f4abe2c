// Converts between the client's names and the fields of the conformance cases.

import type { Entry } from "../src/entry.js";

export type Json = unknown;
export type Fields = Record<string, Json>;

export function camelCase(given: Fields): Fields {
  return Object.fromEntries(Object.entries(given).map(([name, value]) => [name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase()), value]));
}

export function snakeCase(result: object): Fields {
  return Object.fromEntries(Object.entries(result).map(([name, value]) => [name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`), value]));
}

export function fields({ key, text, raw, version, ttl, lease }: Entry): Fields {
  return { key, value: text, raw_base64: raw?.toBase64(), version, ttl, lease };
}
