// `KvError`, the error type of all failed calls. Only this module distinguishes transport errors from server responses.

import { Code, ConnectError } from "@connectrpc/connect";

import { ErrorInfoSchema, RetryInfoSchema } from "../gen/google/rpc/error_details_pb.js";
import type { Status } from "../gen/google/rpc/status_pb.js";

/**
 * `ErrorInfo.domain` of every error of the server. An error without it did not come from kvstore.
 */
const DOMAIN = "kvstore";

const CODES = {
  [Code.Canceled]: "CANCELLED",
  [Code.Unknown]: "UNKNOWN",
  [Code.InvalidArgument]: "INVALID_ARGUMENT",
  [Code.DeadlineExceeded]: "DEADLINE_EXCEEDED",
  [Code.NotFound]: "NOT_FOUND",
  [Code.AlreadyExists]: "ALREADY_EXISTS",
  [Code.PermissionDenied]: "PERMISSION_DENIED",
  [Code.ResourceExhausted]: "RESOURCE_EXHAUSTED",
  [Code.FailedPrecondition]: "FAILED_PRECONDITION",
  [Code.Aborted]: "ABORTED",
  [Code.OutOfRange]: "OUT_OF_RANGE",
  [Code.Unimplemented]: "UNIMPLEMENTED",
  [Code.Internal]: "INTERNAL",
  [Code.Unavailable]: "UNAVAILABLE",
  [Code.DataLoss]: "DATA_LOSS",
  [Code.Unauthenticated]: "UNAUTHENTICATED",
} as const satisfies Record<Code, string>;

/** The name of a gRPC code. */
export type KvErrorCode = (typeof CODES)[Code];

/**
 * The category of an error, which determines how to handle it.
 *
 * - `invalid-argument`: fix the request; retrying it cannot succeed.
 * - `version-mismatch`: `ifUnchanged` or `ifVersion` did not match, or `transact` kept conflicting. Read the key again.
 * - `key-not-found`: the key of a touch or patch does not exist.
 * - `field-not-found`: the key exists, but its document has no part at the JSON Pointer.
 * - `lease-not-found`: the lease has expired, was revoked or never existed. Grant a new lease.
 * - `lock-lost`: a lock did not last until the end of its block or transaction, so another holder may have run.
 * - `claim-lost`: the job's claim has ended, or the lease does not hold the feed. The call had no effect.
 * - `feed-not-found`: the feed was deleted or never existed.
 * - `patch-failed`: the patch does not apply to the stored document. Nothing was written.
 * - `unsupported`: not applied, because the node, or a proxy in front of it, does not implement the call.
 * - `overloaded`: not applied, because a server limit was reached. Reduce the request rate.
 * - `quota-exceeded`: not applied, because the write would add data to a `tenant` that has reached its quota.
 * - `unavailable`: not applied, because no node could serve the request. Retry later.
 * - `outcome-unknown`: the write may or may not have been applied. Read the key, or retry with the same `requestId`.
 * - `deadline-exceeded`: a read timed out.
 * - `unauthenticated`: the server requires a credential, or rejected the token or certificate.
 * - `permission-denied`: the authenticated user lacks permission for the operation.
 * - `corruption`: data on the responding node is corrupt.
 * - `other`: see `code` and `reason`.
 */
export type KvErrorKind =
  | "invalid-argument"
  | "version-mismatch"
  | "key-not-found"
  | "field-not-found"
  | "lease-not-found"
  | "lock-lost"
  | "claim-lost"
  | "feed-not-found"
  | "patch-failed"
  | "unsupported"
  | "overloaded"
  | "quota-exceeded"
  | "unavailable"
  | "outcome-unknown"
  | "deadline-exceeded"
  | "unauthenticated"
  | "permission-denied"
  | "corruption"
  | "other";

const KINDS_BY_REASON = new Map<string, KvErrorKind>([
  ["OUTCOME_UNKNOWN", "outcome-unknown"],
  ["KEY_NOT_FOUND", "key-not-found"],
  ["FIELD_NOT_FOUND", "field-not-found"],
  ["LEASE_NOT_FOUND", "lease-not-found"],
  ["PATCH_FAILED", "patch-failed"],
  ["CLAIM_LOST", "claim-lost"],
  ["FEED_NOT_FOUND", "feed-not-found"],
]);

/** The error of a failed call. `message` is human-readable, and `cause` is the underlying error, if any. */
export class KvError extends Error {
  override readonly name = "KvError";
  /**
   * Set only if the write would add data to a tenant that has reached its quota. Nothing was written, and the client does
   * not retry. It is the tenant's prefix, which is empty for a quota on all keys.
   */
  declare readonly tenant?: string;

  constructor(
    /** The error's category. */
    readonly kind: KvErrorKind,
    /** The gRPC code. */
    readonly code: KvErrorCode,
    /** The stable reason from the server's ErrorInfo, such as `INVALID_JSON`. Empty when no server answered. */
    readonly reason: string,
    message: string,
    /** Machine-readable details, such as `limit`, `max` and `got` for LIMIT_EXCEEDED. */
    readonly metadata: Readonly<Record<string, string>> = {},
    options?: ErrorOptions,
  ) {
    super(message, options);

    const tenant = tenantOverQuota(reason, metadata);
    if (tenant !== undefined) {
      this.tenant = tenant;
    }
  }
}

function tenantOverQuota(reason: string, metadata: Readonly<Record<string, string>>): string | undefined {
  return reason === "QUOTA" ? metadata["tenant"] : undefined;
}

/** Returns the error for a request that is rejected before it is sent, with the reason that the server would use. */
export function invalid(reason: string, message: string): KvError {
  return new KvError("invalid-argument", "INVALID_ARGUMENT", reason, message);
}

export function lockLost(name: string, consequence: string): KvError {
  return new KvError("lock-lost", "ABORTED", "LOCK_LOST", `lock ${JSON.stringify(name)} was lost, ${consequence}`, { key: name });
}

/** Returns a rejection handler that turns errors of one kind into `undefined`. */
export function undefinedOn(kind: KvErrorKind): (error: unknown) => undefined {
  return (error) => {
    if (error instanceof KvError && error.kind === kind) {
      return undefined;
    }
    throw error;
  };
}

/** Returns the error for an aborted signal. A write that was in flight may have been applied. */
export function cancelled(signal: AbortSignal, outcomeUnknown: boolean): KvError {
  const kind = outcomeUnknown ? "outcome-unknown" : "other";
  return new KvError(kind, "CANCELLED", "", "the call was cancelled", {}, { cause: signal.reason });
}

/**
 * True if this error also decides the outcome of the write's other attempts, because the shard has recorded it under the
 * request id. After any other rejection, a delayed attempt may still be applied.
 */
export function settles({ reason }: KvError): boolean {
  return ["VERSION_MISMATCH", "KEY_NOT_FOUND", "FIELD_NOT_FOUND", "LEASE_NOT_FOUND", "PATCH_FAILED", "CLAIM_LOST"].includes(reason);
}

/** A failed attempt. */
export interface Failure {
  readonly error: KvError;
  /** The minimum retry delay that the server requested. */
  readonly retryAfterMs: number;
  /** Nothing was sent, because there was no connection. */
  readonly unsent: boolean;
}

/**
 * Converts the error of an attempt. `write` is true if the attempt could have changed data. `late` is true if the
 * deadline has passed; the server and proxies enforce the same deadline, so their errors may arrive before the client's
 * own.
 */
export function failureOf(thrown: unknown, write: boolean, late = false): Failure {
  const cause = ConnectError.from(thrown);
  const info = cause.findDetails(ErrorInfoSchema).find((info) => info.domain === DOMAIN);
  if (info === undefined) {
    const refused = unconnected(cause);
    const error = refused === undefined ? bare(cause, late ? Code.DeadlineExceeded : cause.code, write) : unreachable(refused, cause);
    return { error, retryAfterMs: 0, unsent: refused !== undefined };
  }
  const delay = cause.findDetails(RetryInfoSchema)[0]?.retryDelay;
  const retryAfterMs = delay === undefined ? 0 : Number(delay.seconds) * 1000 + delay.nanos / 1e6;

  const isOverQuota = tenantOverQuota(info.reason, info.metadata) !== undefined;
  const kind = isOverQuota ? "quota-exceeded" : (KINDS_BY_REASON.get(info.reason) ?? kindOf(cause.code, info.reason));
  const error = new KvError(kind, CODES[cause.code], info.reason, cause.rawMessage, info.metadata, { cause });
  return { error, retryAfterMs, unsent: false };
}

/** Converts a `google.rpc.Status` to the error that Connect reports for it. */
export function errorOfStatus({ code, message, details }: Status, metadata?: Headers): ConnectError {
  const error = new ConnectError(message, code in Code ? code : Code.Unknown, metadata);
  error.details = details.map(({ typeUrl, value }) => ({ type: typeUrl.slice(typeUrl.lastIndexOf("/") + 1), value }));
  return error;
}

/** True if a proxy or a broken connection can produce `code` at any point of a call. */
export function mayBeTransport(code: Code): boolean {
  return [Code.DeadlineExceeded, Code.ResourceExhausted, Code.Unavailable, Code.Aborted, Code.Unknown, Code.Internal, Code.Canceled].includes(code);
}

function kindOf(code: Code, reason: string): KvErrorKind {
  switch (code) {
    case Code.InvalidArgument:
      return "invalid-argument";
    case Code.Aborted:
      return reason === "VERSION_MISMATCH" ? "version-mismatch" : "other";
    case Code.ResourceExhausted:
      return "overloaded";
    case Code.Unavailable:
      return "unavailable";
    case Code.DeadlineExceeded:
      return "deadline-exceeded";
    case Code.Unimplemented:
      return "unsupported";
    case Code.DataLoss:
      return "corruption";
    case Code.Unauthenticated:
      return "unauthenticated";
    case Code.PermissionDenied:
      return "permission-denied";
    default:
      return "other";
  }
}

/**
 * Returns the error for a transport failure, which does not reveal whether a write arrived. Explicit rejections, such
 * as from a proxy that requires a login or a port that serves something else, are not transport failures.
 */
function bare(cause: ConnectError, code: Code, write: boolean): KvError {
  const fail = (kind: KvErrorKind, code: KvErrorCode): KvError =>
    new KvError(kind, code, "", cause.rawMessage, {}, { cause });
  switch (code) {
    case Code.DeadlineExceeded:
      return fail(write ? "outcome-unknown" : "deadline-exceeded", "DEADLINE_EXCEEDED");
    case Code.ResourceExhausted:
      return fail(write ? "outcome-unknown" : "overloaded", "RESOURCE_EXHAUSTED");
    // Connect reports ABORTED for a connection reset, UNKNOWN for a failed fetch, INTERNAL for a truncated response and
    // CANCELLED for a stream that the peer cancelled. All of them are transport failures.
    case Code.Unavailable:
    case Code.Aborted:
    case Code.Unknown:
    case Code.Internal:
    case Code.Canceled:
      return fail(write ? "outcome-unknown" : "unavailable", "UNAVAILABLE");
    default:
      return fail(kindOf(code, ""), CODES[code]);
  }
}

/** The maximum depth to which nested causes are inspected. */
const CAUSES_MAX = 8;

/**
 * Returns the reason if the error is a failure to connect. Node reports the failed system call, with one error for each
 * address of the host. Browsers do not expose this information.
 */
function unconnected(thrown: unknown, causesMax = CAUSES_MAX): string | undefined {
  if (!(thrown instanceof Error) || causesMax === 0) {
    return undefined;
  }
  const { syscall, errors, cause, message } = thrown as Error & { syscall?: string; errors?: unknown[] };
  if (errors !== undefined && errors.length > 0) {
    const whys = errors.map((each) => unconnected(each, causesMax - 1));
    return whys.includes(undefined) ? undefined : whys.join(", ");
  }
  return syscall === "connect" || syscall === "getaddrinfo" ? message : unconnected(cause, causesMax - 1);
}

function unreachable(why: string, cause: ConnectError): KvError {
  return new KvError("unavailable", "UNAVAILABLE", "", `no connection to a node, nothing was sent: ${why}`, {}, { cause });
}
