// The conditions, operations and results of the server's Txn call.

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import {
  OperationSchema,
  TxnRequestSchema,
  type ConditionSchema,
  type EnqueueOperationSchema,
  type Operation as OperationMessage,
  type OperationResult as OperationResultMessage,
  type TxnRequest,
} from "../gen/kvstore/v1/kv_pb.js";
import { entryVersion, expectedVersion, expiry, idOf, keyText, leaseId, lifetime, only, pointerOf, rawBytes, touchTtl, valueText, type Members } from "./arguments.js";
import { claimText, optionalSeconds, optionalUint, queueName } from "./arguments.js";
import type { CallOptions, Calls } from "./calls.js";
import type { CommentOptions, WriteOptions } from "./client-options.js";
import { fieldTestMessage, type FieldTest, type JsonPatchOperation } from "./documents.js";
import { Entry } from "./entry.js";
import { invalid } from "./errors.js";
import { announceFinishes } from "./finishes.js";
import type { Claim } from "./job.js";
import { jsonText } from "./json.js";
import { lastRead } from "./last-read.js";
import { checkOptions, SCHEMAS } from "./options.js";
import { writeRoute } from "./requests.js";
import type { ExpiryOptions } from "./transact.js";

/** A value in one of three forms: a JSON-serializable value, already encoded JSON text, or bytes. */
export type Content = { readonly value: unknown } | { readonly text: string } | { readonly raw: Uint8Array };

/**
 * A condition on a key: whether it exists, its version (`0n` if it does not exist), its value, a part of its
 * document, or its lease. Values are compared byte for byte; `value` is first encoded as `put` would encode it.
 */
export type Condition = { readonly key: string } & (
  | { readonly exists: boolean }
  | { readonly version: bigint }
  | { readonly field: FieldTest }
  | { readonly lease: bigint }
  | Content
);

/**
 * An operation on a key or a job. `get` reads the key as it was before the transaction. `add` adds `by` (default 1) to a 64-bit
 * integer; a missing key counts as 0, and an existing key keeps its TTL. Its `pointer` selects an integer inside the
 * document, and its `ttl` applies only if it creates the key. `finish` removes a claimed job, and fails the whole
 * transaction with `claim-lost` if the claim has ended. The other operations work like the methods of that name.
 */
export type Operation =
  | ({ readonly put: string } & Readonly<ExpiryOptions> & Content)
  | { readonly get: string }
  | { readonly delete: string }
  | { readonly add: string; readonly by?: number | bigint | undefined; readonly pointer?: string | undefined; readonly ttl?: number | undefined }
  | { readonly touch: string; readonly ttl: number | null }
  | ({ readonly mergePatch: string } & PatchContent<unknown>)
  | ({ readonly jsonPatch: string } & PatchContent<readonly JsonPatchOperation[]>)
  | ({ readonly enqueue: string } & Readonly<JobOptions> & JsonContent<unknown>)
  | { readonly finish: Claim };

/** A value, or its already encoded JSON text. */
type JsonContent<T> = { readonly value: T } | { readonly text: string };

/** A patch, as a value or as already encoded JSON text. `create` treats a missing key as `{}`. */
type PatchContent<T> = JsonContent<T> & { readonly create?: boolean | undefined };

/** When and how often a job is delivered. Durations are rounded up to whole seconds. */
export interface JobOptions {
  /** Seconds until the job is due, at most 366 days. Defaults to 0. */
  delay?: number | undefined;
  /** The number of deliveries after which a failed job becomes a dead letter, from 1 to 1,000. Defaults to 10. */
  maxDeliveries?: number | undefined;
  /** Seconds until the job returns after its first failure. Each further failure doubles the time. Defaults to 5. */
  backoff?: number | undefined;
}

export interface EnqueueOptions extends JobOptions, WriteOptions {}

export interface TxnOptions extends WriteOptions, CommentOptions {
  /** The conditions. If absent, `do` always runs. */
  when?: Iterable<Condition> | undefined;
  /** Runs if all conditions hold. Each list may write a key at most once, except with several adds that have a `pointer`. */
  do?: Iterable<Operation> | undefined;
  /** Runs if any condition fails. */
  otherwise?: Iterable<Operation> | undefined;
}

/** The result of one operation. Only the members of its kind are set. */
export interface OperationResult {
  /** The key's version afterwards, for a put, add, patch or touch. */
  readonly version?: bigint;
  /** Whether the key existed, for `delete`. */
  readonly deleted?: boolean;
  /** The key's entry before the transaction, for `get`. Absent if the key did not exist. */
  readonly entry?: Entry;
  /** The new value, for `add`. */
  readonly sum?: bigint;
  /** The job's id, for `enqueue`. */
  readonly id?: string;
}

/** The outcome of a transaction. */
export interface TxnResult {
  /** True if all conditions held and `do` ran; false if `otherwise` ran. */
  readonly succeeded: boolean;
  /** The indexes of the conditions that failed. */
  readonly failedConditions: readonly number[];
  /** One result for each executed operation, in order. */
  readonly results: readonly OperationResult[];
}

const I64_MAX = 0x7fff_ffff_ffff_ffffn;

/** The entry of each condition that `unchanged` has returned. */
const unchangedEntries = new WeakMap<Condition, Entry | undefined>();

/**
 * Returns the condition that `key` is as a read returned it: it has the entry's version, or is still missing. As with
 * `ifUnchanged`, a put of the key then keeps the members that the schema of the read does not know.
 */
export function unchanged(key: string, entry: Entry | undefined): Condition {
  const condition = { key, version: entryVersion("unchanged", key, entry) };
  unchangedEntries.set(condition, entry);
  return condition;
}

/** Like `txnRequest`, but makes each put an update if its key has the condition `unchanged`. */
export async function updatingTxnRequest(options: TxnOptions): Promise<TxnRequest> {
  const [when, operations] = [Array.from(options.when ?? []), Array.from(options.do ?? [])];
  const request = txnRequest({ ...options, when, do: operations });
  const entries = new Map(when.filter((condition) => unchangedEntries.has(condition)).map((condition) => [condition.key, unchangedEntries.get(condition)]));

  const updates = request.operations.map(async ({ kind }, index) => {
    const { value } = operations[index] as Members;
    const previous = kind.case === "put" && value !== undefined ? entries.get(kind.value.key) : undefined;
    const reader = lastRead(previous)?.reader;
    if (kind.case === "put" && previous && reader) {
      kind.value.content = { case: "value", value: await reader.encodeUntyped(kind.value.key, value, previous) };
    }
  });
  await Promise.all(updates);
  return request;
}

export function txnRequest({ when = [], do: operations = [], otherwise = [], requestId }: TxnOptions): TxnRequest {
  return create(TxnRequestSchema, {
    conditions: Array.from(when, (condition, index) => conditionOf(condition, `txn when[${index}]`)),
    operations: Array.from(operations, (operation, index) => operationMessage(operation, `txn do[${index}]`)),
    otherwise: Array.from(otherwise, (operation, index) => operationMessage(operation, `txn otherwise[${index}]`)),
    requestId: idOf(requestId),
  });
}

export async function sendTxn(calls: Calls, request: TxnRequest, options: CallOptions): Promise<TxnResult> {
  const route = writeRoute(someKey(request));
  const response = calls.write("txn", request, options, route);
  announceFinishes(request, response);
  const { succeeded, failedConditions, results } = await response;
  return { succeeded, failedConditions, results: results.map(operationResult) };
}

/** One of the keys, by which the transaction is routed. Only the server knows the keys of jobs. */
function someKey({ conditions, operations, otherwise }: TxnRequest): string | undefined {
  const keyOf = ({ kind }: OperationMessage): string | undefined => (kind.value as { key?: string } | undefined)?.key;
  const keyed = operations.find(keyOf) ?? otherwise.find(keyOf);
  return conditions[0]?.key ?? (keyed && keyOf(keyed));
}

function operationResult({ kind }: OperationResultMessage): OperationResult {
  switch (kind.case) {
    case "put":
    case "patch":
    case "touch":
      return { version: kind.value.version };
    case "delete":
      return { deleted: kind.value.deleted };
    case "add":
      return { version: kind.value.version, sum: kind.value.sum };
    case "enqueue":
      return { id: kind.value.id };
    case "finish":
      return {};
    default:
      return kind.value?.item === undefined ? {} : { entry: new Entry(kind.value.item) };
  }
}

function conditionOf(condition: Condition, where: string): MessageInitShape<typeof ConditionSchema> {
  checkOptions(where, condition, SCHEMAS.condition);
  const key = keyText(condition.key);
  const given = condition as Members;
  if ("version" in given && Object.keys(given).every((name) => name === "key" || given[name] == null)) {
    expectedVersion(`${where}: version`, given["version"]);
  }

  switch (only(given, ["exists", "version", "value", "text", "raw", "field", "lease"], "a condition")) {
    case "exists":
      return { key, test: { case: "exists", value: given["exists"] === true } };
    case "version":
      return { key, test: { case: "version", value: expectedVersion("version", given["version"]) } };
    case "field":
      return { key, test: { case: "field", value: fieldTestMessage(given["field"], `${where}.field`) } };
    case "lease":
      return { key, test: { case: "lease", value: leaseId(given["lease"]) } };
    default:
      return { key, test: contentOf(given) };
  }
}

export function operationMessage(operation: Operation, where: string): OperationMessage {
  const given = operation as Members;
  const kind = only(given, ["put", "get", "delete", "add", "touch", "mergePatch", "jsonPatch", "enqueue", "finish"], "an operation");
  checkOptions(where, given, SCHEMAS[`${kind}Operation`]);
  if (kind === "enqueue") {
    return create(OperationSchema, { kind: { case: kind, value: enqueueFields(given) } });
  }
  if (kind === "finish") {
    return create(OperationSchema, { kind: { case: kind, value: { claim: claimText(given[kind]) } } });
  }

  const key = keyText(given[kind]);
  switch (kind) {
    case "put":
      return create(OperationSchema, { kind: { case: kind, value: { key, content: contentOf(given), ...lifetime(given) } } });
    case "add":
      return create(OperationSchema, { kind: { case: kind, value: { key, by: summand(given["by"] ?? 1), ...pointerOf(given), ...expiry(given) } } });
    case "touch":
      return create(OperationSchema, { kind: { case: kind, value: { key, ...touchTtl(given["ttl"]) } } });
    case "mergePatch":
    case "jsonPatch": {
      const patch = { case: kind === "mergePatch" ? "merge" : kind, value: jsonOf(given, "a patch") } as const;
      return create(OperationSchema, { kind: { case: "patch", value: { key, patch, create: given["create"] === true } } });
    }
    default:
      return create(OperationSchema, { kind: { case: kind, value: { key } } });
  }
}

function enqueueFields(given: Members & JobOptions): MessageInitShape<typeof EnqueueOperationSchema> {
  return {
    queue: queueName(given["enqueue"]),
    value: jsonOf(given, "a job"),
    delay: optionalSeconds("delay", given.delay) ?? 0,
    maxDeliveries: optionalUint("maxDeliveries", given.maxDeliveries),
    backoff: optionalSeconds("backoff", given.backoff),
  };
}

function jsonOf(given: Members, what: string): string {
  return only(given, ["value", "text"], what) === "text" ? valueText(given["text"]) : jsonText(given["value"]);
}

function contentOf(given: Members): { case: "value"; value: string } | { case: "raw"; value: Uint8Array } {
  switch (only(given, ["value", "text", "raw"], "a value")) {
    case "value":
      return { case: "value", value: jsonText(given["value"]) };
    case "text":
      return { case: "value", value: valueText(given["text"]) };
    case "raw":
      return { case: "raw", value: rawBytes(given["raw"]) };
  }
}

export function summand(by: unknown): bigint {
  const whole = Number.isSafeInteger(by) ? BigInt(by as number) : by;
  if (typeof whole !== "bigint" || whole > I64_MAX || whole < -I64_MAX - 1n) {
    throw invalid("INVALID_VALUE", `by is ${String(by)}; it must be a whole number of 64 bits, beyond 2^53 a bigint`);
  }
  return whole;
}
