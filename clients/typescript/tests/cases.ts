// Runs one case of ../conformance against a client. The files `case*.ts` import no other code, so that they run unchanged
// in Node and in the browser.

import type { aggregate, AggregateGroup, FieldTotals } from "../src/aggregate.js";
import type { BaseClient } from "../src/client.js";
import type { FieldTest } from "../src/documents.js";
import type { Entry } from "../src/entry.js";
import type { KvError } from "../src/errors.js";
import type { HistoryPolicy, KeyVersion } from "../src/history-types.js";
import type { KeyHistory, keyHistory } from "../src/history.js";
import type { CreateIndexOptions } from "../src/queries.js";
import type { StandardSchema } from "../src/validator.js";
import type { Transaction } from "../src/transact.js";
import type { Condition, Operation, OperationResult } from "../src/txn.js";
import type { typed, TypedClient } from "../src/typed.js";
import { camelCase, fields, snakeCase, type Fields, type Json } from "./case-fields.js";
import { performFeeds, performQueues, type QueueAndFeedFunctions } from "./case-queues-feeds.js";

export interface Case {
  name: string;
  steps: Record<string, unknown>[];
  /** The clients that support this case. Defaults to all. */
  clients?: string[];
}

/** The functions of the entry point under test. */
export interface Functions extends QueueAndFeedFunctions {
  aggregate: typeof aggregate;
  keyHistory: typeof keyHistory;
  typed: typeof typed;
}

/** Runs the steps in order. Throws an Error that describes the failed step. */
export async function runCase(client: BaseClient, { steps }: Case, functions: Functions): Promise<void> {
  const kept = new Map<string, Json>();
  const random = crypto.getRandomValues(new Uint32Array(3));
  const prefix = "p" + Array.from(random, (part) => part.toString(16)).join("");
  for (const [number, step] of steps.entries()) {
    const { op, expect = {}, error, ...given } = expand(step, prefix) as Fields & { op: string; error?: Fields };
    const at = `step ${number + 1}, ${shown(step)}`;
    let result: Json;
    try {
      result = await perform(client, op, resolve(given, kept) as Fields, functions);
    } catch (thrown) {
      if (isKvError(thrown) && error?.["code"] === thrown.code && error["reason"] === thrown.reason && hasMetadata(thrown, error)) {
        continue;
      }
      const what = isKvError(thrown) ? `${thrown.code} ${thrown.reason}: ${thrown.message}` : String(thrown);
      throw new Error(`${at}: expected ${shown(error ?? expect)}, got ${what}`, { cause: thrown });
    }
    if (error !== undefined) {
      throw new Error(`${at}: expected ${shown(error)}, got ${shown(result)}`);
    }
    compare(expect, result, kept, `${at}: result`);
  }
}

function isKvError(thrown: unknown): thrown is KvError {
  return thrown instanceof Error && thrown.name === "KvError";
}

function hasMetadata({ metadata }: KvError, expected: Fields): boolean {
  return ((expected["has_metadata"] ?? []) as string[]).every((name) => metadata[name]);
}

async function perform(client: BaseClient, op: string, given: Fields, functions: Functions): Promise<Json> {
  const { key, value, raw_base64, entries, keys, if_version, request_id, ttl, start, end, keys_only, page_size, per_shard, order_by, ignore_case, as_time, group_by, name, ...rest } = given as Fields & {
    key: string;
    name: string;
    value: string;
    entries: Record<string, string>;
    keys: string[];
  };
  const versioned = if_version === undefined ? {} : { ifVersion: BigInt(if_version as number | bigint) };
  const write = { ...lifetimeOf(given), requestId: request_id as string, ...versioned, ifExists: given["if_exists"] as boolean };
  const filter = (given["filter"] as Fields[] | undefined)?.map(fieldTest);
  const range = { ...rest, start: start as string, end: end as string, keysOnly: keys_only as boolean, filter };
  const query = { ...range, orderBy: order_by as string, ignoreCase: ignore_case as string[], asTime: as_time as string[], pageSize: page_size as number };
  const id = given["id"] as bigint;
  switch (op) {
    case "put":
      return {
        version: raw_base64 === undefined ? await client.putText(key, value, write) : await client.putRaw(key, Uint8Array.fromBase64(raw_base64 as string), write),
      };
    case "get": {
      const entry = await client.get(key, rest);
      return entry === undefined ? { missing: true } : fields(entry);
    }
    case "delete":
      return { deleted: await client.delete(key, write) };
    case "delete_range":
      return { deleted: await client.deleteRange(range) };
    case "batch_put":
      return { count: await client.batchPutText(entries, { ...write, perShard: per_shard as boolean }) };
    case "batch_get":
      return listed(await client.batchGet(keys, rest));
    case "touch":
      return { version: await client.touch(key, (ttl as number | undefined) ?? null, { ...versioned, requestId: write.requestId }) };
    case "patch": {
      const method = "merge" in given ? "mergePatchText" : "jsonPatchText";
      const text = (given["merge"] ?? given["json_patch"]) as string;
      return { version: await client[method](key, text, { ...write, create: given["create"] as boolean }) };
    }
    case "range": {
      const options = { ...range, pageSize: page_size as number };
      const items = await Array.fromAsync("delimiter" in given ? client.listFolder(options) : client.range(options));
      return { ...listed(items.filter((item) => typeof item !== "string")), prefixes: items.filter((item) => typeof item === "string") };
    }
    case "count":
      return { count: await client.count(range) };
    case "query":
      return listed(await Array.fromAsync(client.query(query)));
    case "query_count":
      return { count: await client.queryCount(query) };
    case "aggregate":
      return { groups: (await functions.aggregate(client, { ...query, groupBy: group_by as string })).map(groupResult) };
    case "explain":
      return snakeCase({ advice: "", ...(await client.explain(query)) });
    case "create_index":
      return snakeCase(await client.createIndex(name, rest as unknown as CreateIndexOptions));
    case "list_indexes":
      return snakeCase((await client.listIndexes()).find((index) => index.name === name) ?? { missing: true });
    case "drop_index":
      return { dropped: await client.dropIndex(name) };
    case "grant_lease":
      return { id: await client.grantLease(ttl as number, { requestId: write.requestId }) };
    case "renew_leases":
      return { ended: await client.renewLeases(given["ids"] as bigint[]) };
    case "revoke_lease":
      return { revoked: await client.revokeLease(id) };
    case "get_lease":
      return snakeCase((await client.getLease(id, { keys: given["keys"] as boolean })) ?? { missing: true });
    case "list_leases": {
      const leases = await Array.fromAsync(client.listLeases({ pageSize: page_size as number }));
      return snakeCase(leases.find((lease) => lease.id === id) ?? { missing: true });
    }
    case "scan":
      return listed(await Array.fromAsync(client.scan(range)));
    case "txn": {
      const lists = { do: listOf(given["do"]).map(operation), otherwise: listOf(given["otherwise"]).map(operation) };
      const when = listOf(given["when"]).map(condition);
      const done = await client.txn({ when, ...lists, requestId: request_id as string });
      const did = done.succeeded ? lists.do : lists.otherwise;
      const results = done.results.map((result, index) => operationResult(did[index]!, result));
      return { succeeded: done.succeeded, failed_conditions: done.failedConditions, results };
    }
    case "transact":
      await raiseTogether(client, key, given["callers"] as number, given["times"] as number);
      return {};
    case "increment_if_unchanged":
      await incrementIfUnchanged(client, key, given["callers"] as number, given["times"] as number);
      return {};
    case "misuse_transaction":
      return misuseTransaction(client, given["mistake"] as string, key, given["other_key"] as string);
    case "put_lossy":
      return rejection("INVALID_JSON", () => client.put(key, { nested: [given["content"] === "nan" ? NaN : new ArrayBuffer(1)] }));
    case "read_typed":
      return readTyped(client, functions.typed(client, PERSON), key, given["through"] as string).catch((error: KvError) => {
        if (error.reason !== "TYPE_MISMATCH" || !error.message.includes(key)) throw error;
        return { mismatch: error.metadata["key"] };
      });
    case "stats":
      return snakeCase(await client.stats());
    default:
      return (
        (await performQueues(client, op, given, functions)) ??
        (await performFeeds(functions.changeFeeds(client), op, given)) ??
        performHistory(functions.keyHistory(client), op, given)
      );
  }
}

async function performHistory(past: KeyHistory, op: string, given: Fields): Promise<Json> {
  const { key, prefix, pattern, delimiter, time_ms, version, to_version, if_version, dry_run, ...rest } = given as Fields &
    Record<"key" | "prefix" | "pattern" | "delimiter", string> &
    Record<"version" | "to_version" | "if_version", bigint>;
  const options = camelCase(rest);
  const scope = "pattern" in given ? { pattern, delimiter } : prefix;
  const time = new Date(time_ms as number);

  switch (op) {
    case "enable_history":
      return policyResult(await past.enableHistory(scope, options));
    case "disable_history":
      return { disabled: await past.disableHistory(scope) };
    case "list_policies":
      return (await past.historyPolicies()).filter((policy) => policy.prefix === prefix).map(policyResult)[0] ?? { missing: true };
    case "list_versions": {
      const versions = await Array.fromAsync("key" in given ? past.history(key, options) : past.historyPrefix(prefix, options));
      return { items: versions.map(versionResult), count: versions.length };
    }
    case "get_version": {
      const found = await past.getVersion(key, version);
      return found === undefined ? { missing: true } : versionResult(found);
    }
    case "get_at": {
      const entry = await past.getAt(key, time);
      return entry === undefined ? { missing: true } : fields(entry);
    }
    case "range_at":
      return listed(await Array.fromAsync(past.rangeAt(prefix, time, options)));
    case "rollback":
      return { version: await past.rollback(key, to_version, { ...options, ifVersion: BigInt(if_version) }) };
    case "rollback_prefix": {
      const plan = await past.planRollback(prefix, time);
      const steps = plan.pages.flat().map((step) => snakeCase({ ...step, ttl: step.ttl || undefined }));
      return { ...snakeCase(plan), steps, restored: dry_run ? undefined : await past.applyRollback(plan, options) };
    }
    case "purge_history":
      return { purged: await ("key" in given ? past.purgeHistory(key) : past.purgeHistoryPrefix(prefix)) };
    default:
      throw new Error(`there is no operation ${op}`);
  }
}

function policyResult({ earliest, consistentSince, graceUntil, ...rest }: HistoryPolicy): Fields {
  return { ...rest, earliest_ms: earliest?.getTime(), consistent_since_ms: consistentSince?.getTime(), grace_until_ms: graceUntil?.getTime() };
}

function versionResult({ entry, time, ...rest }: KeyVersion): Fields {
  return { ...snakeCase(rest), ...(entry && fields(entry)), deleted: entry === undefined, time_ms: time.getTime() };
}

function groupResult({ text, count, fields }: AggregateGroup): Fields {
  const totals = Object.entries(fields).map(([pointer, each]) => [pointer, totalsResult(each)]);
  return { value: text, count, fields: Object.fromEntries(totals) };
}

function totalsResult({ min, max, ...rest }: FieldTotals): Fields {
  const isTime = rest.sum === undefined;
  return { ...rest, minimum: isTime ? JSON.stringify(min) : min, maximum: isTime ? JSON.stringify(max) : max };
}

/** Substitutes saved values in `value`. */
function resolve(value: Json, kept: Map<string, Json>): Json {
  if (typeof value !== "object" || value === null) {
    return value;
  }
  if (Array.isArray(value)) {
    return value.map((each) => resolve(each, kept));
  }
  if ("saved" in value) {
    return kept.get(value.saved as string);
  }
  return Object.fromEntries(Object.entries(value).map(([name, each]) => [name, resolve(each, kept)]));
}

const COMPARISONS = { equal: "==", not_equal: "!=", less: "<", less_or_equal: "<=", greater: ">", greater_or_equal: ">=" };
const OPERATORS = { ...COMPARISONS, contains: "contains", contains_any: "containsAny", one_of: "oneOf" };

function fieldTest(given: Fields): FieldTest {
  const [name, op] = Object.entries(OPERATORS).find(([name]) => name in given) ?? [];
  return (name === undefined ? given : { pointer: given["pointer"], op, text: given[name] }) as FieldTest;
}

function lifetimeOf({ ttl, keep_ttl, lease }: Fields) {
  return { ttl: ttl as number, keepTtl: keep_ttl as boolean, lease: lease as bigint };
}

function listOf(value: Json): Fields[] {
  return (value ?? []) as Fields[];
}

function condition({ key, exists, version, field, lease, ...content }: Fields): Condition {
  const of = { key: key as string };
  if (exists !== undefined) {
    return { ...of, exists: exists as boolean };
  }
  if (version !== undefined) {
    return { ...of, version: BigInt(version as bigint) };
  }
  if (field !== undefined) {
    return { ...of, field: fieldTest(field as Fields) };
  }
  if (lease !== undefined) {
    return { ...of, lease: lease as bigint };
  }
  return { ...of, ...contentOf(content) };
}

function operation({ op, key, merge, json_patch, ...rest }: Fields): Operation {
  switch (op) {
    case "put":
      return { put: key as string, ...lifetimeOf(rest), ...contentOf(rest) };
    case "add":
      return { add: key as string, ...rest };
    case "touch":
      return { touch: key as string, ttl: null, ...rest };
    case "patch":
      return merge === undefined
        ? { jsonPatch: key as string, text: json_patch as string, ...rest }
        : { mergePatch: key as string, text: merge as string, ...rest };
    case "delete":
      return { delete: key as string };
    case "enqueue": {
      const { queue, value, ...options } = rest;
      return { enqueue: queue as string, text: value as string, ...camelCase(options) };
    }
    case "finish":
      return { finish: rest["claim"] as string };
    default:
      return { get: key as string };
  }
}

function contentOf({ value, raw_base64 }: Fields): { text: string } | { raw: Uint8Array } {
  return raw_base64 === undefined ? { text: value as string } : { raw: Uint8Array.fromBase64(raw_base64 as string) };
}

function operationResult(of: Operation, { entry, ...result }: OperationResult): Json {
  if (!("get" in of)) {
    return result;
  }
  return entry === undefined ? { missing: true } : fields(entry);
}

/** Increments `key` from `callers` concurrent clients, `times` times each. */
async function raiseTogether(client: BaseClient, key: string, callers: number, times: number): Promise<void> {
  const call = async (): Promise<void> => {
    for (let n = 0; n < times; n++) {
      await client.transact(async (t) => {
        const found = await t.get(key);
        t.put(key, (found?.json<number>() ?? 0) + 1);
      });
    }
  };
  await Promise.all(Array.from({ length: callers }, call));
}

async function rejection(reason: string, call: () => unknown): Promise<{ rejected: boolean }> {
  try {
    await call();
    return { rejected: false };
  } catch (error) {
    if (!isKvError(error) || error.reason !== reason) throw error;
    return { rejected: true };
  }
}

async function incrementIfUnchanged(client: BaseClient, key: string, callers: number, times: number): Promise<void> {
  const work = async (entry: Entry | undefined): Promise<void> => {
    // An attempt fails only if another worker's increment has succeeded, which bounds the attempts.
    for (let attempts = 0, done = 0; done < times && attempts < callers * times; attempts++) {
      const put = () => client.put(key, (entry?.json<number>() ?? 0) + 1, { ifUnchanged: entry });
      done += (await rejection("VERSION_MISMATCH", put)).rejected ? 0 : 1;
      entry = await client.get(key);
    }
  };

  const entries = await Promise.all(Array.from({ length: callers }, () => client.get(key)));
  await Promise.all(entries.map(work));
}

async function misuseTransaction(client: BaseClient, mistake: string, key: string, otherKey: string): Promise<Json> {
  if (mistake === "deferred_body") {
    const run = function* (t: Transaction) {
      yield t.put(key, 1);
    };
    return rejection("INVALID_REQUEST", () => client.transact(run));
  }

  if (mistake === "pending_read") {
    let task: Promise<unknown> | undefined;
    const run = (t: Transaction): void => {
      t.put(key, 1);
      task = rejection("TRANSACTION_ENDED", async () => t.put(otherKey, (await t.get(otherKey))?.json() ?? 1));
    };
    return rejection("TRANSACTION_PENDING", () => client.transact(run)).finally(() => task);
  }

  const ended = await client.transact((t) => {
    t.put(key, 1);
    return t;
  });
  return rejection("TRANSACTION_ENDED", () => (mistake === "late_read" ? ended.get(otherKey) : ended.put(otherKey, 1)));
}

const PERSON: StandardSchema = {
  "~standard": {
    version: 1,
    validate(value) {
      const { name, age } = value as Fields;
      return typeof name === "string" && Number.isInteger(age) ? { value } : { issues: [{ message: "not a person" }] };
    },
  },
};

async function readTyped(client: BaseClient, people: TypedClient<Json>, key: string, through: string): Promise<Json> {
  switch (through) {
    case "get":
      return (await people.get(key))?.value;
    case "query":
      return (await Array.fromAsync(people.query({ prefix: key })))[0]?.value;
    case "transaction":
      return (await client.transact((t) => people.in(t).get(key)))?.value;
    case "watch":
      for await (const change of people.watch({ keys: [key], state: true })) {
        if (change.kind === "put") return change.entry.value;
      }
  }
  throw new Error(`there is no typed read through ${through}`);
}

function listed(entries: Entry[]): Fields {
  return { items: entries.map(fields), count: entries.length };
}

/** Substitutes $P, $REPEAT and $ENTRIES in `value`. */
function expand(value: Json, prefix: string): Json {
  if (Array.isArray(value)) {
    return value.map((each) => expand(each, prefix));
  }
  if (typeof value === "object" && value !== null) {
    return Object.fromEntries(Object.entries(value).map(([name, each]) => [expand(name, prefix), expand(each, prefix)]));
  }
  if (typeof value !== "string") {
    return value;
  }
  const text = value.replaceAll("$P", prefix);
  const repeat = /^\$REPEAT\((.*),(\d+)\)$/s.exec(text);
  if (repeat) {
    return repeat[1]!.repeat(Number(repeat[2]));
  }
  const entries = /^\$ENTRIES\(([^,]*),(\d+),(.*)\)$/s.exec(text);
  if (entries) {
    const names = Array.from({ length: Number(entries[2]) }, (_, n) => entries[1] + String(n).padStart(6, "0"));
    return Object.fromEntries(names.map((name) => [name, entries[3]]));
  }
  return text;
}

/** Throws unless `got` matches `want`. */
function compare(want: Json, got: Json, kept: Map<string, Json>, where: string): void {
  const check = (holds: boolean, rule = want): void => {
    if (!holds) {
      throw new Error(`${where}: expected ${shown(rule)}, got ${shown(got)}`);
    }
  };
  if (Array.isArray(want)) {
    check(Array.isArray(got) && got.length === want.length);
    want.forEach((each, index) => compare(each, (got as Json[])[index], kept, `${where}[${index}]`));
  } else if (want === null) {
    check(got === undefined);
  } else if (typeof want !== "object") {
    check(typeof got === "bigint" ? BigInt(want as number) === got : want === got);
  } else if (typeof got === "object" && got !== null) {
    for (const [name, each] of Object.entries(want)) {
      compare(each, (got as Fields)[name], kept, `${where}.${name}`);
    }
  } else {
    check(got !== undefined);
    for (const [rule, operand] of Object.entries(want)) {
      const reference = kept.get(operand);
      check(holds(rule, got as bigint, operand, reference), { [rule]: reference ?? operand });
    }
    if ("save" in want) {
      kept.set(want.save as string, got);
    }
  }
}

function holds(rule: string, got: bigint | number, operand: number, kept: Json): boolean {
  switch (rule) {
    case "save":
      return true;
    case "same":
      return got === kept;
    case "not":
      return got !== kept;
    case "above":
      return got > (kept as bigint);
    case "min":
      return got >= operand;
    case "max":
      return got <= operand;
    default:
      throw new Error(`there is no rule ${rule}`);
  }
}

function shown(value: Json): string {
  const text = JSON.stringify(value, (_, each: Json) => (typeof each === "bigint" ? `${each}n` : each)) ?? "nothing";
  return text.length <= 200 ? text : `${text.slice(0, 200)}... (${text.length} characters)`;
}
