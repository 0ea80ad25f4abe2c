// A stored key with its value and metadata.

import { base64Encode } from "@bufbuild/protobuf/wire";

import type { GetResponse, Item } from "../gen/kvstore/v1/kv_pb.js";
import { parseNumbers, untypedForm } from "./numbers.js";

/**
 * A key with its value. The value is JSON (`text` is set) or raw bytes (`raw` is set). With `keysOnly`, neither is set.
 */
export class Entry {
  readonly key: string;
  /** The version of the write that stored it. */
  readonly version: bigint;
  /** Seconds left until the key expires, rounded up, or `undefined` if it does not expire. */
  readonly ttl: number | undefined;
  /** The JSON text, byte for byte as it was stored. */
  readonly text: string | undefined;
  /** The bytes of a value that was stored with `putRaw`. */
  readonly raw: Uint8Array | undefined;
  /** The id of the lease to which the key is attached. Absent if there is none. */
  declare readonly lease?: bigint;

  /** @internal */
  constructor({ key, version, ttl, lease, content }: GetResponse | Item) {
    this.key = key;
    this.version = version;
    this.ttl = ttl;
    this.text = content.case === "value" ? content.value : undefined;
    this.raw = content.case === "raw" ? content.value : undefined;
    if (lease !== undefined) {
      this.lease = lease;
    }
  }

  /**
   * Parses the value, and keeps every number. An integer that a double would change is a `bigint`, and such a decimal is
   * an `ExactNumber`.
   */
  json<T = unknown>(): T {
    if (this.text === undefined) {
      const what = this.raw === undefined ? "was read without its value (keysOnly)" : "holds raw bytes, not JSON";
      throw new TypeError(`the entry of key ${JSON.stringify(this.key)} ${what}`);
    }
    return parseNumbers(this.text, untypedForm) as T;
  }

  /**
   * Serializes the entry for `JSON.stringify`, with `version` and `lease` as decimal strings and `raw` as base64.
   * There is no inverse; pass `BigInt(version)` to `ifVersion`.
   */
  toJSON(): { key: string; version: string; ttl?: number; lease?: string; text?: string; raw?: string } {
    const { key, version, ttl, lease, text, raw } = this;
    return {
      key,
      version: version.toString(),
      ...(ttl !== undefined && { ttl }),
      ...(lease !== undefined && { lease: lease.toString() }),
      ...(text !== undefined && { text }),
      ...(raw !== undefined && { raw: base64Encode(raw) }),
    };
  }
}
