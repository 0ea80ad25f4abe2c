// The calls of FeedService. The methods are not part of `Client`, so that bundlers omit them where they are unused.

import { leaseId, optionalSeconds, text, uint } from "./arguments.js";
import type { CallOptions, Calls } from "./calls.js";
import { INTERNALS, type BaseClient } from "./client.js";
import { Consumer, type BatchHandler, type ConsumeOptions } from "./consumer.js";
import { batchOf, feedInfoOf, type FeedBatch, type FeedInfo } from "./feed-types.js";
import { longPoll, type WaitOptions } from "./long-poll.js";
import { checkHandler } from "./loops.js";
import { CALL, checkOptions, type Schema } from "./options.js";

export interface CreateFeedOptions extends CallOptions {
  /** The prefix of the keys. The empty prefix covers all keys. */
  prefix: string;
  /** Seconds for which an unacknowledged change is kept, rounded up. Defaults to 7 days. */
  keep?: number | undefined;
  /** The most bytes of unacknowledged changes, at least 1 MiB. Defaults to 1 GiB. */
  maxBytes?: number | undefined;
  /** Delivers the current contents of the prefix first, and after each reset. */
  state?: boolean | undefined;
  /** The user who may consume the feed, given the permission to read the prefix. By default, only administrators may. */
  user?: string | undefined;
}

/** Returns the change feed methods of a client, without sending a request. */
export function changeFeeds(client: BaseClient): ChangeFeeds {
  return new ChangeFeeds(client);
}

/** Manages and consumes feeds, which keep the changes of a prefix until they are acknowledged. */
export class ChangeFeeds {
  readonly #client: BaseClient;
  readonly #calls: Calls;

  /** @internal */
  constructor(client: BaseClient) {
    this.#client = client;
    this.#calls = client[INTERNALS]();
  }

  /**
   * Passes the batches of a feed to `handler`, and acknowledges each when the handler returns. The loop holds the feed with a
   * lease, so other consumers wait. If the lease is lost, the loop starts again, and the current batch is delivered again.
   *
   * The loop outlasts outages and overload. It throws any other error, including the handler's, without an acknowledgment. After
   * `signal` has aborted, it completes and acknowledges the current batch, and resolves. It revokes its lease in every case.
   */
  async consume(name: string, handler: BatchHandler, options: ConsumeOptions = {}): Promise<void> {
    checkOptions("consume", options, { ttl: "other", signal: "other" } satisfies Schema<ConsumeOptions>);
    checkHandler("consume", handler);
    return new Consumer(this.#client, this, this.#calls, feedName(name), handler, options).run();
  }

  /**
   * Creates a feed, which starts with the next change. Needs the admin permission. Returns false if the feed already existed.
   * A different definition with the same name is an error.
   */
  async createFeed(name: string, options: CreateFeedOptions): Promise<boolean> {
    const schema: Schema<CreateFeedOptions> = { prefix: "other", keep: "other", maxBytes: "other", state: "flag", user: "other", ...CALL };
    checkOptions("createFeed", options, schema);
    const { prefix, keep, maxBytes, state, user = "" } = options;
    const request = {
      name: feedName(name),
      prefix: text(prefix, "prefix", "INVALID_KEY"),
      keep: optionalSeconds("keep", keep),
      maxBytes: maxBytes === undefined ? undefined : BigInt(uint("maxBytes", maxBytes, "INVALID_REQUEST", Number.MAX_SAFE_INTEGER)),
      state: state === true,
      user: text(user, "user", "INVALID_REQUEST"),
    };
    return (await this.#calls.write("createFeed", request, options)).created;
  }

  /** Deletes a feed with its unacknowledged changes. Returns whether the feed existed. Needs the admin permission. */
  async deleteFeed(name: string, options: CallOptions = {}): Promise<boolean> {
    checkOptions("deleteFeed", options, CALL);
    return (await this.#calls.write("deleteFeed", { name: feedName(name) }, options)).deleted;
  }

  /** Lists the feeds that the user may consume or observe, in name order, with their lag. */
  async listFeeds(options: CallOptions = {}): Promise<FeedInfo[]> {
    checkOptions("listFeeds", options, CALL);
    return (await this.#calls.read("listFeeds", {}, options)).feeds.map(feedInfoOf);
  }

  /**
   * Takes the feed for `lease`, and returns the batch after the last acknowledged one. Waits while there is none, or while another
   * lease holds the feed. Throws `feed-not-found` or `lease-not-found` if either does not exist.
   */
  async readFeed(name: string, lease: bigint, options: WaitOptions = {}): Promise<FeedBatch> {
    checkOptions("readFeed", options, { wait: "other", ...CALL } satisfies Schema<WaitOptions>);
    return batchOf(await longPoll(this.#calls, "readFeed", { name: feedName(name), lease: leaseId(lease) }, options));
  }

  /** Moves the feed past the batch with this token. Throws `claim-lost` unless `lease` holds the feed. */
  async acknowledgeFeed(name: string, lease: bigint, token: string, options: CallOptions = {}): Promise<void> {
    checkOptions("acknowledgeFeed", options, CALL);
    const request = { name: feedName(name), lease: leaseId(lease), token: text(token, "the token", "INVALID_TOKEN") };
    await this.#calls.write("acknowledgeFeed", request, options);
  }
}

function feedName(name: unknown): string {
  return text(name, "a feed's name", "INVALID_REQUEST");
}
