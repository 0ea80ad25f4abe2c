// Checks an entire import, first locally and then against the node, without changing any key.

import { KvError } from "../../../clients/typescript/src/browser.js";
import type { Operation } from "../../../clients/typescript/src/txn.js";
import { etcdMode, keyText } from "../notation.js";
import { bytes, count } from "../text.js";
import { type Job, runJob, type TxnClient } from "./batches.js";
import { excerpt } from "./format.js";
import { BYTES_MAX, KEYS_MAX, TIMEOUT_MS, utf8Length } from "./limits.js";
import { type FileEntry, type Problem, parseFile } from "./parse.js";

export const PROBLEMS_MAX = 100;
/** Parsing yields to the browser this often, so that the page stays responsive. */
const SLICE_MS = 40;

export interface Destination {
  readonly prefix: string;
  readonly canWrite: (key: string) => boolean;
}

export interface Plan {
  readonly entries: FileEntry[];
  /** Any problem prevents the import. */
  readonly problems: Problem[];
  /** The number of leased keys. They are left out, so that no lock becomes permanent. */
  leased: number;
  existing: number;
}

const keySize = ({ key }: FileEntry): number => utf8Length(key);
const valueSize = ({ content }: FileEntry): number =>
  "raw" in content ? content.raw.length : utf8Length(content.text);
const put = ({ key, content, ttl }: FileEntry): Operation => ({ put: key, ...content, ttl });
const absent = ({ key }: FileEntry) => ({ key, exists: false });

export function importJob(items: readonly FileEntry[], overwrite: boolean): Job<FileEntry> {
  const size = (entry: FileEntry): number => keySize(entry) + valueSize(entry);
  return { items, size, condition: overwrite ? undefined : absent, operation: put };
}

function modeProblem({ key, ttl }: FileEntry): string | undefined {
  if (etcdMode && /[\u0100-\uffff]/.test(key)) {
    return `${excerpt(key)} has a character above U+00FF. In etcd mode, each character of an imported key is one byte.`;
  }
  return etcdMode && ttl !== undefined ? "Keys cannot have a TTL in etcd mode." : undefined;
}

function keyProblem(key: string, firstLine: number | undefined, { prefix, canWrite }: Destination) {
  if (firstLine !== undefined) {
    return `Duplicate key ${excerpt(keyText(key))}, first in line ${firstLine}.`;
  }
  if (!canWrite(key)) {
    return `Your role may not write ${excerpt(keyText(key))}.`;
  }
  return key.startsWith(prefix)
    ? undefined
    : `${excerpt(keyText(key))} is outside the prefix ${excerpt(keyText(prefix))}.`;
}

/** Runs the checks that need no node. */
export async function checkFile(
  file: Blob,
  destination: Destination,
  signal: AbortSignal,
): Promise<Plan> {
  const plan: Plan = { entries: [], problems: [], leased: 0, existing: 0 };
  const rejected = (message: string): Plan => ({ ...plan, problems: [{ message }] });
  if (file.size > BYTES_MAX) {
    return rejected(
      `The file has ${bytes(file.size)}, and the console imports at most ${bytes(BYTES_MAX)}. Use kvstore batch.`,
    );
  }
  const buffer = await file.arrayBuffer().catch(() => undefined);
  if (!buffer) {
    return rejected("The browser cannot read the file. Choose it again.");
  }
  const lines = new Map<string, number>();
  let resumed = Date.now();
  for (const item of parseFile(new Uint8Array(buffer))) {
    if ("message" in item) {
      plan.problems.push(item);
    } else if (item.leased) {
      plan.leased++;
    } else {
      const message = modeProblem(item) ?? keyProblem(item.key, lines.get(item.key), destination);
      if (message) {
        plan.problems.push({ line: item.line, message });
      } else {
        lines.set(item.key, item.line);
        plan.entries.push(item);
      }
    }
    if (plan.problems.length === PROBLEMS_MAX) {
      break;
    }
    if (lines.size > KEYS_MAX) {
      return rejected(`The console imports at most ${count(KEYS_MAX)} keys. Use kvstore batch.`);
    }
    if (Date.now() - resumed > SLICE_MS) {
      await new Promise((resolve) => setTimeout(resolve));
      signal.throwIfAborted();
      resumed = Date.now();
    }
  }
  return plan;
}

/**
 * Finds the entries that exceed the node's size limits. Only administrators can read those limits,
 * so the node validates the largest entries in transactions whose conditions can never hold.
 */
async function oversized(
  client: TxnClient,
  entries: readonly FileEntry[],
  signal: AbortSignal,
): Promise<Problem[]> {
  for (const [part, size] of [
    ["key", keySize],
    ["value", valueSize],
  ] as const) {
    const sizes = entries.map(size);
    const largest = entries[sizes.indexOf(sizes.reduce((a, b) => Math.max(a, b), 0))];
    if (!largest) {
      break;
    }
    const when = [true, false].map((exists) => ({ key: largest.key, exists }));
    const probe = part === "key" ? { put: largest.key, text: "0" } : put(largest);
    try {
      await client.txn({ when, do: [probe], signal, timeoutMs: TIMEOUT_MS });
    } catch (error) {
      if (!(error instanceof KvError) || error.reason !== "LIMIT_EXCEEDED") {
        throw error;
      }
      const { limit, max } = error.metadata;
      if (limit !== `kvstore.limits.${part}-size`) {
        return [{ line: largest.line, message: error.message }];
      }
      return entries
        .filter((entry) => size(entry) > Number(max))
        .slice(0, PROBLEMS_MAX)
        .map((entry) => ({
          line: entry.line,
          message: `The ${part} has ${count(size(entry))} bytes, and ${limit} allows ${count(Number(max))}.`,
        }));
    }
  }
  return [];
}

export async function planImport(
  client: TxnClient,
  file: Blob,
  destination: Destination,
  signal: AbortSignal,
  progress: (checked: number) => void,
): Promise<Plan> {
  const plan = await checkFile(file, destination, signal);
  if (plan.problems.length === 0) {
    plan.problems.push(...(await oversized(client, plan.entries, signal)));
  }
  if (plan.problems.length === 0) {
    // Unlike a read, a condition transfers no values and needs only write permission.
    const job = { items: plan.entries, size: keySize, condition: absent };
    const { skipped, failure } = await runJob(client, job, signal, progress);
    if (failure) {
      throw failure;
    }
    plan.existing = skipped;
  }
  return plan;
}
