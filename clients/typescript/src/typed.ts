// Views of a client and of a transaction that validate every value with a schema.

import { create } from "@bufbuild/protobuf";

import { ItemSchema } from "../gen/kvstore/v1/kv_pb.js";
import { pairsOf } from "./arguments.js";
import { type Cache, type CacheOptions, DECODER, type Decoder } from "./cache.js";
import type { BatchPutOptions, Entries, GetOptions, PutOptions, RangeOptions, ReadOptions, ScanOptions } from "./client-options.js";
import type { BaseClient } from "./client.js";
import { Entry } from "./entry.js";
import { invalid, type KvError } from "./errors.js";
import type { Job } from "./job.js";
import { copyEntry, lastRead, rememberRead } from "./last-read.js";
import { checkOptions, SCHEMAS } from "./options.js";
import type { DocumentQueryOptions, QueryPage, QueryPageOptions } from "./queries.js";
import { Codec, type TypedEntry } from "./schema.js";
import type { ExpiryOptions, Transaction } from "./transact.js";
import type { EnqueueOptions, JobOptions } from "./txn.js";
import type { StandardSchema } from "./validator.js";
import type { FilteredChange, FilteredWatchOptions, PutChange } from "./watch.js";

/** An event from a typed watch. */
export type TypedChange<T> = Exclude<FilteredChange, PutChange> | (PutChange & { readonly entry: TypedEntry<T> });

export interface TypedQueryPage<T> extends QueryPage {
  readonly entries: TypedEntry<T>[];
}

/** The typed reads and writes of one transaction. */
export interface TypedTransaction<Output, Input = Output> {
  get(key: string): Promise<TypedEntry<Output> | undefined>;
  /**
   * Stores a valid value on commit. If the transaction has read the key, the members that the schema does not know are
   * kept. The result must be awaited if the schema is asynchronous.
   */
  put(key: string, value: Input, options?: ExpiryOptions): Promise<void>;
  /** Enqueues a valid job on commit. The result must be awaited if the schema is asynchronous. */
  enqueue(queue: string, value: Input, options?: JobOptions): Promise<void>;
}

type WithValues<Options> = Omit<Options, "keysOnly">;

export interface TypedOptions {
  /** Makes a read fail if the schema would drop a stored member or round a number. */
  strict?: boolean | undefined;
}

export interface TypedCacheOptions<T> extends CacheOptions<TypedEntry<T>> {
  /**
   * Receives the TYPE_MISMATCH error of each invalid value, which is otherwise logged as a warning. The cache awaits the
   * result, and fails if the callback throws.
   */
  onInvalid?: ((error: KvError) => unknown) | undefined;
}

/** Returns a view of the client that validates values with a Standard Schema, such as a Zod or Valibot schema. */
export function typed<Input, Output>(
  client: BaseClient,
  schema: StandardSchema<Input, Output>,
  options: TypedOptions = {},
): TypedClient<Output, Input> {
  checkOptions("typed", options, { strict: "flag" });
  if (schema?.["~standard"]?.version !== 1) {
    throw invalid("INVALID_OPTION", "typed: the schema must implement Standard Schema version 1, as those of Zod 4 and Valibot 1 do");
  }
  return new TypedClient(client, new Codec(schema, options.strict === true));
}

/**
 * The methods work like those of the client. A value that fails the schema throws a `KvError` with the reason
 * TYPE_MISMATCH. A write stores the given input with the schema's defaults, and rejects members that the schema would drop.
 * An integer that a double would change reaches the schema as a bigint, and such a decimal as its nearest double.
 */
export class TypedClient<Output, Input = Output> {
  readonly #client: BaseClient;
  readonly #codec: Codec<Output>;

  /** @internal */
  constructor(client: BaseClient, codec: Codec<Output>) {
    this.#client = client;
    this.#codec = codec;
  }

  /** Validates an entry from an untyped call, such as `txn`. */
  decode(entry: Entry): Promise<TypedEntry<Output>> {
    return this.#decodeShared(entry, false);
  }

  /** With `ifUnchanged`, keeps the stored members that the schema does not know, and the digits of unchanged numbers. */
  async put(key: string, value: Input, options: PutOptions = {}): Promise<bigint> {
    checkOptions("put", options, SCHEMAS.put);
    return this.#client.putText(key, await this.#codec.encode(key, value, options.ifUnchanged), options);
  }

  async batchPut(entries: Entries<Input>, options?: BatchPutOptions): Promise<number> {
    const texts = pairsOf(entries).map(async ([key, value]) => [key, await this.#codec.encode(key, value)] as const);
    return this.#client.batchPutText(new Map(await Promise.all(texts)), options);
  }

  async enqueue(queue: string, value: Input, options: EnqueueOptions = {}): Promise<string> {
    checkOptions("enqueue", options, SCHEMAS.enqueue);
    return this.#client.enqueueText(queue, await this.#codec.encode(queuePrefix(queue), value), options);
  }

  /** Validates a claimed job, and returns its value. */
  async decodeJob({ queue, text }: Job): Promise<Output> {
    const item = create(ItemSchema, { key: queuePrefix(queue), content: { case: "value", value: text } });
    return (await this.#codec.decode(new Entry(item))).value;
  }

  async get(key: string, options?: GetOptions): Promise<TypedEntry<Output> | undefined> {
    const entry = await this.#client.get(key, options);
    return entry && this.#codec.decode(entry, true);
  }

  async batchGet(keys: Iterable<string>, options?: ReadOptions): Promise<TypedEntry<Output>[]> {
    return this.#decodeAll(await this.#client.batchGet(keys, options));
  }

  range(options?: WithValues<RangeOptions>): AsyncGenerator<TypedEntry<Output>, void, undefined> {
    return this.#decodeEach(this.#client.range(options));
  }

  scan(options?: WithValues<ScanOptions>): AsyncGenerator<TypedEntry<Output>, void, undefined> {
    return this.#decodeEach(this.#client.scan(options));
  }

  query(options?: WithValues<DocumentQueryOptions>): AsyncGenerator<TypedEntry<Output>, void, undefined> {
    return this.#decodeEach(this.#client.query(options));
  }

  async queryPage(options?: WithValues<QueryPageOptions>): Promise<TypedQueryPage<Output>> {
    const page = await this.#client.queryPage(options);
    return { ...page, entries: await this.#decodeAll(page.entries) };
  }

  async *watch(options: WithValues<FilteredWatchOptions> = {}): AsyncGenerator<TypedChange<Output>, void, undefined> {
    for await (const change of this.#client.watch(options)) {
      yield change.kind === "put" ? { ...change, entry: await this.#codec.decode(change.entry) } : change;
    }
  }

  /**
   * Validates each value as it arrives. The cache ignores an invalid value, so the key keeps its last valid entry, if it
   * had one. Readers share values, so do not modify them.
   */
  async cache(prefix: string, options: TypedCacheOptions<Output> = {}): Promise<Cache<TypedEntry<Output>>> {
    checkOptions("cache", options, { ...SCHEMAS.cache, onInvalid: "callback" });
    const { filter, maxKeys, maxBytes, onChange, timeoutMs, signal, onInvalid } = options;
    const decoder: Decoder = { decode: this.decode.bind(this), onInvalid };
    const decoding = { filter, maxKeys, maxBytes, onChange, timeoutMs, signal, [DECODER]: decoder } as CacheOptions;
    return (await this.#client.cache(prefix, decoding)) as Cache<TypedEntry<Output>>;
  }

  /** Applies the schema within `transact`, as in `users.in(t).get(key)`. One transaction can use several schemas. */
  in(transaction: Transaction): TypedTransaction<Output, Input> {
    const read = async (key: string, extra: unknown): Promise<TypedEntry<Output> | undefined> => {
      const entry = await transaction.untrackedGet(key, extra);
      return entry && this.#decodeShared(entry, true);
    };

    return {
      get: (key: string, extra?: unknown) => transaction.track("get", key, read(key, extra)),

      // Not async, so that an invalid value fails the function even if the result is not awaited.
      put: (key, value, options = {}) => {
        checkOptions("Transaction.put", options, SCHEMAS.bufferedPut);
        return transaction.update(key, (previous) => this.#codec.encode(key, value, previous), options) ?? Promise.resolve();
      },

      enqueue: (queue, value, options = {}) => {
        checkOptions("Transaction.enqueue", options, SCHEMAS.bufferedEnqueue);
        const text = this.#codec.encode(queuePrefix(queue), value);
        const enqueue = (encoded: string): void => transaction.enqueueText(queue, encoded, options);
        return typeof text === "string" ? Promise.resolve(enqueue(text)) : transaction.track("enqueue", queue, text.then(enqueue));
      },
    };
  }

  /** Decodes a copy, because a transaction or a cache returns the same entry to every read of the key. */
  async #decodeShared(entry: Entry, expectsUpdate: boolean): Promise<TypedEntry<Output>> {
    const decoded = await this.#codec.decode(copyEntry(entry), expectsUpdate);
    rememberRead(entry, lastRead(decoded));
    return decoded;
  }

  #decodeAll(entries: Entry[]): Promise<TypedEntry<Output>[]> {
    return Promise.all(entries.map(async (entry) => this.#codec.decode(entry)));
  }

  async *#decodeEach(entries: AsyncIterable<Entry>): AsyncGenerator<TypedEntry<Output>, void, undefined> {
    for await (const entry of entries) {
      yield this.#codec.decode(entry);
    }
  }
}

/** A mismatch of a job names this prefix as its key, because only the server knows the job's own key. */
function queuePrefix(queue: string): string {
  return `.queues/${queue}/`;
}
