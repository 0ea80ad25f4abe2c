// Counts, lists and exports the keys that a prefix and a filter select.

import type { Client } from "../../../clients/typescript/src/browser.js";
import type { FieldTest } from "../../../clients/typescript/src/documents.js";
import { undefinedOn } from "../../../clients/typescript/src/errors.js";
import { pointerOf } from "../browse/fields.js";
import { formatTest, isUnary, type Test } from "../browse/filter.js";
import { quoted } from "../text.js";
import { formatEntry } from "./format.js";
import { BYTES_MAX, KEYS_MAX, TIMEOUT_MS, utf8Length } from "./limits.js";

const PROGRESS_KEYS = 100;

export interface Selection {
  readonly prefix: string;
  readonly filter: readonly Test[];
}

export interface ListedKey {
  readonly key: string;
  readonly version: bigint;
}

function clientTest({ path, operator, operand }: Test): FieldTest {
  const pointer = pointerOf(path);
  return isUnary(operator)
    ? { pointer, exists: operator === "exists" }
    : { pointer, op: operator === "=" ? "==" : operator, text: operand };
}

function request({ prefix, filter }: Selection, signal: AbortSignal) {
  return { prefix, filter: filter.map(clientTest), signal, timeoutMs: TIMEOUT_MS };
}

/** Returns the CLI options for a selection. The `=` form allows values that start with a dash. */
export function cliOptions({ prefix, filter }: Selection): string[] {
  const tests = filter.map((test) => `--where=${quoted(formatTest(test))}`);
  return prefix === "" ? tests : [`--prefix=${quoted(prefix)}`, ...tests];
}

/** Lists the keys with their versions. The list is not `complete` if it reached a limit. */
export async function listKeys(
  client: Pick<Client, "range">,
  selection: Selection,
  signal: AbortSignal,
  progress?: (keys: number) => void,
) {
  const keys: ListedKey[] = [];
  let [leased, size] = [0, 0];
  for await (const entry of client.range({ ...request(selection, signal), keysOnly: true })) {
    size += entry.key.length;
    if (keys.length === KEYS_MAX || size > BYTES_MAX) {
      return { keys, leased, complete: false };
    }
    leased += entry.lease === undefined ? 0 : 1;
    if (keys.push({ key: entry.key, version: entry.version }) % PROGRESS_KEYS === 0) {
      progress?.(keys.length);
    }
  }
  return { keys, leased, complete: true };
}

/** Counts the keys. Below cluster version 3, which has no Count call, it lists them instead. */
export async function countKeys(client: Client, selection: Selection, signal: AbortSignal) {
  const total = await client.count(request(selection, signal)).catch(undefinedOn("unsupported"));
  if (total !== undefined) {
    return { total, complete: true };
  }
  const { keys, complete } = await listKeys(client, selection, signal);
  return { total: keys.length, complete };
}

/** Builds the complete export, or returns "too large". It never returns part of an export. */
export async function exportKeys(
  client: Pick<Client, "range">,
  selection: Selection,
  consistency: "snapshot" | "linearizable",
  signal: AbortSignal,
  progress: (keys: number) => void,
) {
  const lines: string[] = [];
  let [leased, size] = [0, 0];
  for await (const entry of client.range({ ...request(selection, signal), consistency })) {
    const line = `${formatEntry(entry)}\n`;
    size += utf8Length(line);
    if (lines.length === KEYS_MAX || size > BYTES_MAX) {
      return "too large" as const;
    }
    leased += entry.lease === undefined ? 0 : 1;
    if (lines.push(line) % PROGRESS_KEYS === 0) {
      progress(lines.length);
    }
  }
  signal.throwIfAborted();
  return { file: new Blob(lines, { type: "application/x-ndjson" }), keys: lines.length, leased };
}
