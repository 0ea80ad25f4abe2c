// Rejects unknown options, and those that do not apply to a method. TypeScript checks only object literals, and
// plain JavaScript checks nothing, so a misspelled condition or bound would overwrite or delete too much.

import type { AggregateOptions } from "./aggregate.js";
import type { CacheOptions } from "./cache.js";
import type { CallOptions } from "./calls.js";
import type {
  BatchPutOptions,
  ClientOptions,
  CountOptions,
  DeleteOptions,
  DeleteRangeOptions,
  GetOptions,
  ListFolderOptions,
  PatchOptions,
  PutOptions,
  RangeOptions,
  ReadOptions,
  ScanOptions,
  TouchOptions,
} from "./client-options.js";
import { invalid } from "./errors.js";
import type { GetLeaseOptions, ListLeasesOptions } from "./lease.js";
import type { CampaignOptions, LockOptions } from "./lock.js";
import type { CreateIndexOptions, CreatePatternIndexOptions, DocumentQueryOptions, QueryCountOptions, QueryPageOptions } from "./queries.js";
import type { AddOptions, ExpiryOptions } from "./transact.js";
import type { EnqueueOptions, JobOptions, TxnOptions } from "./txn.js";
import type { FilteredWatchOptions } from "./watch.js";

/** The type of an option's value. `other` is validated where the value is used. */
type ValueType = "flag" | "list" | "object" | "callback" | "other";

/** Lists every option of `T`, so an option that is missing from a schema is a compile error. */
export type Schema<T> = Readonly<Record<keyof T, ValueType>>;

export const CALL: Schema<CallOptions> = { timeoutMs: "other", signal: "other", headers: "object" };
const WRITE = { requestId: "other", ...CALL } as const;
const COMMENT = { comment: "other" } as const;
const READ: Schema<ReadOptions> = { consistency: "other", ...CALL };
const CONDITION = { ifVersion: "other", ifUnchanged: "other" } as const;
const BOUNDS = { prefix: "other", start: "other", end: "other" } as const;
const QUERY = { filter: "list", fields: "list" } as const;
const MATCHING = { ignoreCase: "list", asTime: "list", index: "other" } as const;
const PLANNING = { orderBy: "other", sort: "list", ...MATCHING } as const;
const SCAN: Schema<ScanOptions> = { ...BOUNDS, ...READ, limit: "other", reverse: "flag", keysOnly: "flag", ...QUERY };
const EXPIRY: Schema<ExpiryOptions> = { ttl: "other", keepTtl: "flag", lease: "other" };
const CAMPAIGN: Schema<CampaignOptions> = { ttl: "other", timeoutMs: "other", signal: "other" };
const PATCH = { value: "other", text: "other", create: "flag" } as const;
const CONTENT = { value: "other", text: "other", raw: "other" } as const;
const JOB: Schema<JobOptions> = { delay: "other", maxDeliveries: "other", backoff: "other" };

/** The options of each method, and the fields of transaction conditions and operations. */
export const SCHEMAS = {
  client: {
    endpoints: "other",
    security: "other",
    token: "other",
    transport: "other",
    timeoutMs: "other",
    routing: "flag",
    pipelining: "flag",
    connect: "other",
    hook: "callback",
  } satisfies Schema<ClientOptions>,
  call: CALL,
  transact: { ...CALL, ...COMMENT },
  read: READ,
  write: WRITE,
  get: { consistency: "other", pointer: "other", ...CALL } satisfies Schema<GetOptions>,
  patch: { create: "flag", ...CONDITION, ...WRITE, ...COMMENT } satisfies Schema<PatchOptions>,
  put: { ...EXPIRY, ...CONDITION, ifExists: "flag", ...WRITE, ...COMMENT } satisfies Schema<PutOptions>,
  touch: { ...CONDITION, ...WRITE } satisfies Schema<TouchOptions>,
  delete: { ...CONDITION, ...WRITE, ...COMMENT } satisfies Schema<DeleteOptions>,
  deleteRange: { ...BOUNDS, all: "flag", ...CALL, ...COMMENT } satisfies Schema<DeleteRangeOptions>,
  batchPut: { ttl: "other", perShard: "flag", ...WRITE, ...COMMENT } satisfies Schema<BatchPutOptions>,
  txn: { when: "list", do: "list", otherwise: "list", ...WRITE, ...COMMENT } satisfies Schema<TxnOptions>,
  enqueue: { ...JOB, ...WRITE } satisfies Schema<EnqueueOptions>,
  scan: SCAN,
  range: { ...SCAN, pageSize: "other" } satisfies Schema<RangeOptions>,
  listFolder: { delimiter: "other", ...SCAN, pageSize: "other" } satisfies Schema<ListFolderOptions>,
  count: { ...BOUNDS, filter: "list", ...READ } satisfies Schema<CountOptions>,
  query: { ...SCAN, ...PLANNING, pageSize: "other" } satisfies Schema<DocumentQueryOptions>,
  queryPage: { ...SCAN, ...PLANNING, pageToken: "other" } satisfies Schema<QueryPageOptions>,
  queryCount: { ...BOUNDS, filter: "list", ...PLANNING, consistency: "other", ...CALL } satisfies Schema<QueryCountOptions>,
  aggregate: { ...BOUNDS, ...QUERY, groupBy: "other", ...MATCHING, consistency: "other", ...CALL } satisfies Schema<AggregateOptions>,
  createIndex: {
    prefix: "other",
    pattern: "other",
    fields: "list",
    segments: "other",
    delimiter: "other",
    wait: "flag",
    ...CALL,
  } satisfies Schema<CreateIndexOptions & CreatePatternIndexOptions>,
  getLease: { keys: "flag", ...CALL } satisfies Schema<GetLeaseOptions>,
  listLeases: { pageSize: "other", ...CALL } satisfies Schema<ListLeasesOptions>,
  lock: { value: "other", ...CAMPAIGN } satisfies Schema<LockOptions>,
  campaign: CAMPAIGN,
  observe: { signal: "other" },
  watch: {
    keys: "list",
    prefixes: "list",
    ...BOUNDS,
    resume: "other",
    token: "other",
    state: "flag",
    keysOnly: "flag",
    ...QUERY,
    progress: "flag",
    signal: "other",
  } satisfies Schema<FilteredWatchOptions>,
  cache: {
    filter: "list",
    maxKeys: "other",
    maxBytes: "other",
    onChange: "callback",
    timeoutMs: "other",
    signal: "other",
  } satisfies Schema<CacheOptions>,
  bufferedPut: EXPIRY,
  bufferedAdd: { pointer: "other", ttl: "other" } satisfies Schema<AddOptions>,
  bufferedEnqueue: JOB,
  none: {},
  condition: { key: "other", exists: "flag", version: "other", ...CONTENT, field: "object", lease: "other" },
  fieldTest: { pointer: "other", exists: "flag", op: "other", value: "other", text: "other" },
  putOperation: { put: "other", ...CONTENT, ...EXPIRY },
  getOperation: { get: "other" },
  deleteOperation: { delete: "other" },
  addOperation: { add: "other", by: "other", pointer: "other", ttl: "other" },
  touchOperation: { touch: "other", ttl: "other" },
  mergePatchOperation: { mergePatch: "other", ...PATCH },
  jsonPatchOperation: { jsonPatch: "other", ...PATCH },
  enqueueOperation: { enqueue: "other", value: "other", text: "other", ...JOB },
  finishOperation: { finish: "other" },
} as const;

const ALL_OPTIONS = new Set(Object.values(SCHEMAS).flatMap(Object.keys));

/** Names from the REST API, the CLI and other stores, in normalized form, by the option that they mean here. */
const SYNONYMS: Readonly<Record<string, readonly string[]>> = {
  start: ["startkey", "from", "gte"],
  end: ["endkey", "rangeend", "to", "lt"],
  prefix: ["prefixes"],
  when: ["conditions", "if", "compare"],
  do: ["operations", "ops", "then", "success"],
  otherwise: ["else", "failure"],
  ifVersion: ["version", "ifmatch", "ifabsent", "expectedversion"],
  version: ["ifversion"],
  ttl: ["ttlseconds", "expiry", "expires", "expiresin"],
  timeoutMs: ["timeout", "deadline"],
  signal: ["abortsignal"],
  token: ["watchtoken"],
  endpoints: ["url", "host", "address"],
  filter: ["where"],
  orderBy: ["sortby", "order"],
  ignoreCase: ["nocase", "caseinsensitive"],
  index: ["hint", "indexname"],
  pointer: ["path"],
  routing: ["route"],
  by: ["value", "amount", "delta"],
};

const EXPECTED_VALUES = {
  flag: { description: "true or false", test: (value: unknown) => typeof value === "boolean" },
  list: { description: "a list", test: isList },
  object: { description: "a plain object", test: isPlainObject },
  // Calling a generator function would not run its body.
  callback: { description: "a plain or async function", test: (value: unknown) => /^(Async)?Function$/.test(typeName(value)) },
};

/** True for an iterable other than a string, which would be read as its characters. */
export function isList(value: unknown): boolean {
  return typeof value === "object" && value !== null && Symbol.iterator in value;
}

/** False for arrays, maps, promises and other built-in types, whose content is not in their properties. */
export function isPlainObject(value: unknown): boolean {
  return Object.prototype.toString.call(value) === "[object Object]";
}

/** Throws `invalid-argument` if `options` does not match the schema. `where` names the method or list element. */
export function checkOptions(where: string, options: unknown, schema: Readonly<Record<string, ValueType>>): void {
  if (!isPlainObject(options)) {
    throw invalid("INVALID_OPTION", `${where}: options must be an object, not ${typeName(options)}`);
  }
  const values = options as Record<string, unknown>;
  // `for...in` includes inherited properties, as the destructuring in each method does.
  for (const name in values) {
    const value = values[name];
    const type = Object.hasOwn(schema, name) ? schema[name] : undefined;
    if (type === undefined) {
      // An unset option of another method is safe to ignore, unless it stands for a missing entry.
      if (value !== undefined || Object.hasOwn(CONDITION, name) || !ALL_OPTIONS.has(name)) {
        throw invalid("INVALID_OPTION", `${where}: ${unknownOption(name, schema)}`);
      }
    } else if (type !== "other" && value !== undefined && value !== null && !EXPECTED_VALUES[type].test(value)) {
      throw invalid("INVALID_OPTION", `${where}: ${name} must be ${EXPECTED_VALUES[type].description}, not ${typeName(value)}`);
    }
  }
}

/** Rejects options for a method that has none. Other extra arguments are allowed, such as the index that `forEach` passes. */
export function rejectOptions(method: string, extra: unknown): void {
  if (isPlainObject(extra)) {
    checkOptions(method, extra, SCHEMAS.none);
  }
}

/** Validates the options of both `Client` constructors. */
export function checkClientOptions(options: ClientOptions): void {
  checkOptions("Client", options, SCHEMAS.client);
  const transport = options.transport ?? "grpc";
  if (transport !== "grpc" && transport !== "grpc-web") {
    throw invalid("INVALID_OPTION", `Client: transport is "${String(transport)}"; allowed are grpc, grpc-web`);
  }
}

/** Names the type only, because the value may be a secret. */
export function typeName(value: unknown): string {
  return Object.prototype.toString.call(value).slice("[object ".length, -1);
}

function unknownOption(name: string, schema: Readonly<Record<string, ValueType>>): string {
  const allowed = Object.keys(schema);
  const suggestion = closestOption(name, allowed);
  const hint = suggestion === undefined ? "." : `; did you mean "${suggestion}"?`;
  return `unknown option ${JSON.stringify(name)}${hint} Allowed options: ${allowed.join(", ") || "none"}`;
}

function closestOption(name: string, allowed: readonly string[]): string | undefined {
  const normalized = name.toLowerCase().replace(/[-_]/g, "");
  // Short names get less tolerance, because any two of them are only a few edits apart.
  const tolerance = Math.min(2, Math.floor(normalized.length / 3));
  return (
    allowed.find((option) => option.toLowerCase() === normalized || SYNONYMS[option]?.includes(normalized)) ??
    allowed.find((option) => withinEditDistance(normalized, option.toLowerCase(), tolerance))
  );
}

/** True if the Levenshtein distance of `a` and `b` is at most `edits`. */
function withinEditDistance(a: string, b: string, edits: number): boolean {
  if (a === "" || b === "") {
    return a.length + b.length <= edits;
  }
  const [restA, restB] = [a.slice(1), b.slice(1)];
  if (a[0] === b[0]) {
    return withinEditDistance(restA, restB, edits);
  }
  return (
    edits > 0 &&
    (withinEditDistance(restA, restB, edits - 1) || withinEditDistance(restA, b, edits - 1) || withinEditDistance(a, restB, edits - 1))
  );
}
