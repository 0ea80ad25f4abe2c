// Counts, lists and exports the keys that a prefix and a filter select.

import type { Client, RangeOptions } from "../../../clients/typescript/src/browser.js";
import type { FieldTest } from "../../../clients/typescript/src/documents.js";
import type { MembershipTest } from "../../../clients/typescript/src/queries.js";
import { pointerOf } from "../browse/fields.js";
import { formatTest, isMembership, isUnary, MEMBERSHIPS, type Test } from "../browse/filter.js";
import type { Collation } from "../browse/params.js";
import { fieldName } from "../indexes/definition.js";
import { keyText } from "../notation.js";
import { quoted } from "../text.js";
import { ndjsonBuilder } from "./builders.js";
import { BYTES_MAX, KEYS_MAX, TIMEOUT_MS } from "./limits.js";

const PROGRESS_KEYS = 100;

type Reader = Pick<Client, "range" | "query">;

export interface Selection {
  readonly prefix: string;
  readonly filter: readonly Test[];
  /** The JSON Pointers whose case is ignored. They may include fields that are only sorted. */
  readonly ignoreCase: readonly string[];
  /** Likewise, the JSON Pointers that compare as times. */
  readonly asTime: readonly string[];
}

export interface ListedKey {
  readonly key: string;
  readonly version: bigint;
}

/** Returns the pointers of a collation that the filter tests. The server rejects any others. */
function testedPointers(selection: Selection, collation: Collation): string[] {
  const tested = selection.filter.map(({ path }) => pointerOf(path));
  return selection[collation].filter((pointer) => tested.includes(pointer));
}

/** Like `testedPointers`, in the CLI's syntax. */
export function testedFields(selection: Selection, collation: Collation): string[] {
  return testedPointers(selection, collation).map(fieldName);
}

/** Returns the options for Range and Count, and those for Query if only Query can apply the filter. */
function requests(selection: Selection, signal: AbortSignal) {
  const filter: FieldTest[] = [];
  const membership: MembershipTest[] = [];
  for (const { path, operator, operand: text } of selection.filter) {
    const pointer = pointerOf(path);
    if (isMembership(operator)) {
      membership.push({ pointer, op: MEMBERSHIPS[operator], text });
    } else if (isUnary(operator)) {
      filter.push({ pointer, exists: operator === "exists" });
    } else {
      filter.push({ pointer, op: operator === "=" ? "==" : operator, text });
    }
  }

  const range = { prefix: selection.prefix, filter, signal, timeoutMs: TIMEOUT_MS };
  const ignoreCase = testedPointers(selection, "ignoreCase");
  const asTime = testedPointers(selection, "asTime");
  const query = { ...range, filter: [...filter, ...membership], ignoreCase, asTime };
  return { range, query: membership.length + ignoreCase.length + asTime.length > 0 && query };
}

function entries(
  client: Reader,
  selection: Selection,
  signal: AbortSignal,
  options: Pick<RangeOptions, "keysOnly" | "consistency">,
) {
  const { range, query } = requests(selection, signal);
  return query ? client.query({ ...query, ...options }) : client.range({ ...range, ...options });
}

/** Returns the CLI options for a selection. The `=` form allows values that start with a dash. */
export function cliOptions(selection: Selection): string[] {
  const { prefix, filter } = selection;
  const folded = testedFields(selection, "ignoreCase").join(",");
  const times = testedFields(selection, "asTime").join(",");
  return [
    prefix && `--prefix=${quoted(keyText(prefix))}`,
    ...filter.map((test) => `--where=${quoted(formatTest(test))}`),
    folded && `--ignore-case=${quoted(folded)}`,
    times && `--as-time=${quoted(times)}`,
  ].filter(Boolean);
}

/** Lists the keys with their versions. The list is not `complete` if it reached a limit. */
export async function listKeys(
  client: Reader,
  selection: Selection,
  signal: AbortSignal,
  progress?: (keys: number) => void,
) {
  const keys: ListedKey[] = [];
  let [leased, size] = [0, 0];
  for await (const entry of entries(client, selection, signal, { keysOnly: true })) {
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

export function countKeys(
  client: Client,
  selection: Selection,
  signal: AbortSignal,
): Promise<number> {
  const { range, query } = requests(selection, signal);
  return query ? client.queryCount(query) : client.count(range);
}

/** Builds the complete export, or returns "too large". It never returns part of an export. */
export async function exportKeys(
  client: Reader,
  selection: Selection,
  consistency: "snapshot" | "linearizable",
  signal: AbortSignal,
  progress: (keys: number) => void,
  builder = ndjsonBuilder(),
) {
  let [keys, leased] = [0, 0];
  for await (const entry of entries(client, selection, signal, { consistency })) {
    if (keys === KEYS_MAX || builder.add(entry) > BYTES_MAX) {
      return "too large" as const;
    }
    leased += entry.lease === undefined ? 0 : 1;
    if (++keys % PROGRESS_KEYS === 0) {
      progress(keys);
    }
  }
  signal.throwIfAborted();
  return { file: builder.file(), keys, leased };
}
