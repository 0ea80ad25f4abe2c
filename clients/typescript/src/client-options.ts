// The options of the client and of its calls for keys and ranges.

import type { StatsResponse } from "../gen/kvstore/v1/kv_pb.js";
import type { CallOptions, Channel } from "./calls.js";
import type { FieldTest, QueryOptions } from "./documents.js";
import type { Entry } from "./entry.js";
import type { CallHook } from "./hook.js";
import type { MembershipTest } from "./queries.js";
import type { ExpiryOptions } from "./transact.js";

export interface ClientOptions {
  /**
   * `http://host:port`, `https://host:port` or `host:port`; a URL may omit the port. Defaults to `KVSTORE_ENDPOINTS`
   * (comma-separated), or else `http://127.0.0.1:9090` (`https://127.0.0.1:9090` with a security directory). In
   * browsers, defaults to the page's origin. `host:port` uses TLS if there is a security directory or a token.
   */
  endpoints?: string | readonly string[] | undefined;
  /**
   * Node only: the directory that contains `ca.crt` and the client's credential, either `token`, or `tls.crt` and
   * `tls.key`. Defaults to `KVSTORE_SECURITY_DIR`, if set.
   */
  security?: string | undefined;
  /** An access token, mainly for browsers. It takes precedence over the token in `security`. */
  token?: string | undefined;
  /**
   * Node only: `grpc` (the default, for the gRPC port) or `grpc-web` (for the HTTP port). Browsers always use
   * `grpc-web`.
   */
  transport?: "grpc" | "grpc-web" | undefined;
  /** The time limit in milliseconds for a call, including its retries. Defaults to 5000. */
  timeoutMs?: number | undefined;
  /**
   * Node with `grpc` only: send calls directly to the replicas of their shard, if the advertised addresses are
   * reachable. Defaults to true. Routing is disabled with a custom `connect`, or if only some endpoints use `https`.
   */
  routing?: boolean | undefined;
  /** Let small calls share a stream and its messages. Defaults to true. With false, every call is its own RPC. */
  pipelining?: boolean | undefined;
  /** Observes each call, and supplies its trace context. Use it for spans and metrics. */
  hook?: CallHook | undefined;
  /**
   * Opens the connection to an endpoint, replacing `transport`. Use it for custom certificates, interceptors or
   * proxies. Interceptors see one Pipeline RPC for the concurrent calls of a message.
   */
  connect?: ((endpoint: string) => Channel) | undefined;
}

export interface WriteOptions extends CallOptions {
  /** An idempotency key, 1 to 64 bytes. By default, each call generates its own id and keeps it across its retries. */
  requestId?: string | undefined;
}

export interface CommentOptions {
  /** A comment for the key history, 1 to 256 bytes. The write fails if no history policy covers any of its keys. */
  comment?: string | undefined;
}

export interface TransactOptions extends CallOptions, CommentOptions {}

export interface DeleteOptions extends WriteOptions, CommentOptions {
  /**
   * Write only if the key has this version; `0n` means only if the key does not exist. Otherwise throws
   * `version-mismatch`. `undefined` is an error, so use `ifUnchanged` instead of `entry?.version`.
   */
  ifVersion?: bigint;
  /**
   * Write only if the key is as `get` returned it. Otherwise throws `version-mismatch`. **`undefined` is a condition
   * too**: the key must still be missing. Omit the option for an unconditional write. If a schema has read the entry,
   * `put` keeps the members that the schema does not know.
   */
  ifUnchanged?: Entry | undefined;
}

export interface PutOptions extends DeleteOptions, ExpiryOptions {
  /** Write only if the key exists, or else throw `key-not-found`. */
  ifExists?: boolean | undefined;
}

export type TouchOptions = Omit<DeleteOptions, "comment">;

export interface PatchOptions extends DeleteOptions {
  /** Treat a missing key as `{}` instead of throwing `key-not-found`. */
  create?: boolean | undefined;
}

export interface BatchPutOptions extends WriteOptions, CommentOptions {
  /** Seconds until the keys expire, rounded up. If absent, the keys do not expire. */
  ttl?: number | undefined;
  /**
   * Make the batch atomic per shard only, which is faster for bulk loading. After a failure, some shards may have
   * stored their keys.
   */
  perShard?: boolean | undefined;
}

/** Keys with their values: an object's own properties, or a Map. */
export type Entries<T> = ReadonlyMap<string, T> | Readonly<Record<string, T>>;

/**
 * The consistency level of a read. Defaults to `linearizable`. `snapshot` also reads all keys and pages at one point in
 * time. `stale` reads from any replica. `lease` requires that the operator has enabled lease reads.
 */
export type Consistency = "linearizable" | "snapshot" | "stale" | "lease";

export interface ReadOptions extends CallOptions {
  consistency?: Consistency | undefined;
}

export interface GetOptions extends ReadOptions {
  /** Return only the part at this JSON Pointer, such as `/address/city`, or throw `field-not-found`. */
  pointer?: string | undefined;
}

export interface ScanOptions extends ReadOptions, Pick<QueryOptions, "fields"> {
  /** Selects only the documents that pass all of these tests. */
  filter?: readonly (FieldTest | MembershipTest)[] | undefined;
  /** Restricts the range to keys with this prefix. */
  prefix?: string | undefined;
  /** The start of the range, inclusive. */
  start?: string | undefined;
  /** The end of the range, exclusive. */
  end?: string | undefined;
  /** The maximum total number of entries, at least 1. */
  limit?: number | undefined;
  /** Return keys in descending order. */
  reverse?: boolean | undefined;
  /** Omit the values. */
  keysOnly?: boolean | undefined;
}

export interface RangeOptions extends ScanOptions {
  /** The number of entries per page, from 1 to 10,000. Defaults to the server's page size (1000). */
  pageSize?: number | undefined;
}

export interface ListFolderOptions extends Omit<RangeOptions, "filter">, QueryOptions {
  /** The text that separates folder levels. Defaults to `/`. */
  delimiter?: string | undefined;
}

export interface CountOptions extends ReadOptions, Pick<ScanOptions, "prefix" | "start" | "end" | "filter"> {}

export interface DeleteRangeOptions extends CallOptions, CommentOptions {
  /** Restricts the range to keys with this prefix. */
  prefix?: string | undefined;
  /** The start of the range, inclusive. It is a whole key, and must start with `prefix`. */
  start?: string | undefined;
  /** The end of the range, exclusive. Likewise a whole key. */
  end?: string | undefined;
  /** Must be true if there is no `prefix`, and `start` or `end` is missing or empty. The other bound still applies. */
  all?: boolean | undefined;
}

/** The responding node's statistics, in total and per shard. */
export type Stats = Omit<StatsResponse, "$typeName" | "$unknown">;
