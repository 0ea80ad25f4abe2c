// Writes and reads one entry in the format of `kvstore scan` and `kvstore batch`. It must match
// output.rs and batch/entry.rs in src/cli.

import { base64Decode, base64Encode } from "@bufbuild/protobuf/wire";

import type { Entry } from "../api.js";
import { isJson } from "../browse/fields.js";
import { compacted, members, syntaxError, tokens } from "../json.js";

const FIELDS = ["key", "value", "text", "raw", "rawText", "ttl", "version", "lease"];
const TTL_MAX = 2 ** 32 - 1;
const EXCERPT_CHARACTERS = 80;
const RECORDS_HINT = "To import plain records, use kvstore batch --key FIELD.";

export interface ParsedEntry {
  readonly key: string;
  readonly content: { readonly text: string } | { readonly raw: Uint8Array };
  readonly ttl: number | undefined;
  /** True if the key had a lease, and the entry gives it no TTL instead. */
  readonly leased: boolean;
}

type StoredEntry = Pick<Entry, "key" | "version"> & Partial<Entry>;

/** The JSON text of each field of an entry. */
type Fields = ReadonlyMap<string, string>;

export class InvalidEntry extends Error {}

/** Quotes the start of a text for a message. */
export function excerpt(text: string): string {
  return `"${text.slice(0, EXCERPT_CHARACTERS)}${text.length > EXCERPT_CHARACTERS ? "…" : ""}"`;
}

/** False if common JSON parsers reject the document: for a lone surrogate or a huge number. */
function isWidelyReadable(json: string): boolean {
  for (const { kind, text } of tokens(json)) {
    if (
      kind === "number"
        ? !Number.isFinite(Number(text))
        : text.includes("\\u") && !JSON.parse(text).isWellFormed()
    ) {
      return false;
    }
  }
  return true;
}

/** Formats an entry on one line. `text` holds the exact document if `value` cannot. */
export function formatEntry({ key, text, raw, version, ttl, lease }: StoredEntry): string {
  const readable = text !== undefined && isWidelyReadable(text);
  const verbatim = readable && !/^\s|\s$|[\n\r]/.test(text);
  const fields = [
    `"key":${JSON.stringify(key)}`,
    readable && `"value":${verbatim ? text : compacted(text)}`,
    text !== undefined && !verbatim && `"text":${JSON.stringify(text)}`,
    raw && `"raw":"${base64Encode(raw)}"`,
    `"version":${version}`,
    ttl !== undefined && `"ttl":${ttl}`,
    lease !== undefined && `"lease":"${lease}"`,
  ];
  return `{${fields.filter(Boolean).join(",")}}`;
}

function stringField(fields: Fields, name: string): string | undefined {
  const value: unknown = JSON.parse(fields.get(name) ?? "null");
  if (value !== null && typeof value !== "string") {
    throw new InvalidEntry(`"${name}" must be a string.`);
  }
  if (value && !value.isWellFormed()) {
    throw new InvalidEntry(`"${name}" has an unpaired surrogate.`);
  }
  return value ?? undefined;
}

function ttlOf(fields: Fields): number | undefined {
  const text = fields.get("ttl") ?? "null";
  const ttl = text === "null" ? undefined : Number(text);
  if (ttl !== undefined && !(Number.isInteger(ttl) && ttl >= 1 && ttl <= TTL_MAX)) {
    throw new InvalidEntry(
      `"ttl" is ${text.slice(0, EXCERPT_CHARACTERS)}; expected a whole number of seconds from 1 to ${TTL_MAX}.`,
    );
  }
  return ttl;
}

/** Chooses between `value` and `text`. If they differ, the user has edited `value`. */
function reconcile(value: string | undefined, text: string): string {
  if (!isJson(text)) {
    throw new InvalidEntry('"text" is not JSON.');
  }
  if (value === undefined || compacted(value) === compacted(text)) {
    return text;
  }
  if (value === "null") {
    throw new InvalidEntry('"value" is null and "text" is not. Remove one of them.');
  }
  return value;
}

function contentOf(fields: Fields): ParsedEntry["content"] {
  const text = stringField(fields, "text");
  const rawText = stringField(fields, "rawText");
  const raw =
    rawText === undefined
      ? stringField(fields, "raw")
      : base64Encode(new TextEncoder().encode(rawText));
  if (rawText !== undefined && stringField(fields, "raw") !== undefined) {
    throw new InvalidEntry('"rawText" cannot be combined with "raw".');
  }
  // The REST API writes the version as a string, and the document as JSON text in a string.
  const fromRest = fields.get("version")?.startsWith('"');
  const unset = fields.get("value") === "null" && (fromRest || raw !== undefined);
  const value = unset ? undefined : fields.get("value");
  if (raw !== undefined) {
    if (value !== undefined || text !== undefined) {
      throw new InvalidEntry('"raw" cannot be combined with "value" or "text".');
    }
    if (raw.length % 4 !== 0 || !/^[A-Za-z\d+/]*={0,2}$/.test(raw)) {
      throw new InvalidEntry('"raw" is not padded base64.');
    }
    return { raw: base64Decode(raw) };
  }
  if (text !== undefined) {
    return { text: reconcile(value, text) };
  }
  if (value === undefined) {
    throw new InvalidEntry('The entry has no value; expected "value", "text" or "raw".');
  }
  const decoded = fromRest && value.startsWith('"') ? stringField(fields, "value") : undefined;
  if (decoded !== undefined && !isJson(decoded)) {
    throw new InvalidEntry(
      '"value" must contain JSON text if "version" is a string. Remove "version" to store the string itself.',
    );
  }
  return { text: decoded ?? value };
}

/** Reads an entry from a valid JSON object, or throws `InvalidEntry`. */
export function parseEntry(object: string): ParsedEntry {
  const fields = new Map<string, string>();
  for (const [name, text] of members(object)) {
    if (fields.has(name)) {
      throw new InvalidEntry(`The field ${excerpt(name)} appears twice.`);
    }
    fields.set(name, text);
  }
  if (!fields.has("key")) {
    const names = [...fields.keys()].slice(0, 5).map(excerpt).join(", ") || "no fields";
    throw new InvalidEntry(`The object has no "key"; found ${names}. ${RECORDS_HINT}`);
  }
  const unknown = [...fields.keys()].find((name) => !FIELDS.includes(name));
  if (unknown !== undefined) {
    throw new InvalidEntry(
      `Unknown field ${excerpt(unknown)}; expected ${FIELDS.join(", ")}. ${RECORDS_HINT}`,
    );
  }
  const key = stringField(fields, "key");
  if (!key) {
    throw new InvalidEntry('"key" must be a non-empty string.');
  }
  const [content, ttl] = [contentOf(fields), ttlOf(fields)];
  const error = "text" in content && syntaxError(content.text);
  if (error) {
    throw new InvalidEntry(error.message);
  }
  return {
    key,
    content,
    ttl,
    leased: ttl === undefined && (fields.get("lease") ?? "null") !== "null",
  };
}
