// Key history and rollbacks. The methods are not part of `Client`, so that bundlers omit them where they are unused.

import { commentOf, expiry, idOf, keyText, text, uint, version } from "./arguments.js";
import { HEDGED_WRITE, type CallOptions, type Calls } from "./calls.js";
import type { CommentOptions, DeleteOptions } from "./client-options.js";
import { INTERNALS, type BaseClient } from "./client.js";
import type { Entry } from "./entry.js";
import { invalid, KvError, undefinedOn } from "./errors.js";
import { keyVersionOf, pastEntryOf, policyOf, required } from "./history-types.js";
import type { HistoryPolicy, KeyVersion, RollbackPlan, RollbackStep } from "./history-types.js";
import { CALL, checkOptions, isPlainObject, type Schema } from "./options.js";
import { awaitBuild } from "./readiness.js";
import { writeFields } from "./requests.js";

/** Selects the keys of a policy by a pattern instead of a prefix. */
export interface HistoryPattern {
  /** The start of the covered keys, in which a segment `*` stands for any one segment. */
  pattern: string;
  /** The character that ends a segment. Defaults to `/`. */
  delimiter?: string | undefined;
}

export interface EnableHistoryOptions extends CallOptions {
  /** The number of versions to keep for each key, from 2 to 250. Defaults to the policy's current value, or to 20. */
  versions?: number | undefined;
  /** How long to keep a replaced or deleted version, in whole seconds. Defaults to the current value, or to 90 days. */
  keep?: number | undefined;
  /**
   * Delays a lower limit by this many seconds, so that another call can raise it again without a loss. By default, a lower
   * limit deletes versions at once.
   */
  grace?: number | undefined;
}

export interface HistoryOptions extends CallOptions {
  /** Omits the changes before this time. */
  since?: Date | undefined;
  /** Returns only the newest version of each key, and only if that version removed the key. */
  deletedOnly?: boolean | undefined;
  /** Omits the values. */
  omitValues?: boolean | undefined;
  /** The number of versions per page, from 1 to 1,000. Defaults to 100. */
  pageSize?: number | undefined;
}

export interface RangeAtOptions extends CallOptions {
  /** Omits the keys that sort before this key. */
  start?: string | undefined;
  /** Omits this key and the later keys. */
  end?: string | undefined;
  /** Omits the values. */
  keysOnly?: boolean | undefined;
  /** The number of entries per page, from 1 to 1,000. Defaults to 100. */
  pageSize?: number | undefined;
}

export interface PurgeHistoryOptions extends CallOptions {
  /** Confirms that an empty prefix means every key. */
  all?: boolean | undefined;
}

/** A rollback needs `ifVersion` or `ifUnchanged`, so that it never overwrites an unseen change. */
export type RollbackOptions = DeleteOptions & {
  /** Seconds until the restored value expires, where 0 means never. By default, the version's last TTL starts again. */
  ttl?: number | undefined;
} & ({ ifVersion: bigint } | { ifUnchanged: Entry | undefined });

export interface ApplyRollbackOptions extends CallOptions, CommentOptions {
  /** Applies a plan that has unreachable keys, and leaves those keys alone. */
  skipUnreachable?: boolean | undefined;
}

/** Bounds the memory of a plan. */
const PLAN_KEYS_MAX = 100_000;
/** Pages that a quota rejects are retried for about 3 s, because freed usage takes up to a second to reach all shards. */
const QUOTA_RETRIES = 12;
const QUOTA_RETRY_MS = 250;

const ENABLE: Schema<EnableHistoryOptions> = { versions: "other", keep: "other", grace: "other", ...CALL };
const RANGE_AT: Schema<RangeAtOptions> = { start: "other", end: "other", keysOnly: "flag", pageSize: "other", ...CALL };
const PATTERN: Schema<HistoryPattern> = { pattern: "other", delimiter: "other" };
const PURGE: Schema<PurgeHistoryOptions> = { all: "flag", ...CALL };
const LIST: Schema<HistoryOptions> = { since: "other", deletedOnly: "flag", omitValues: "flag", pageSize: "other", ...CALL };
const APPLY: Schema<ApplyRollbackOptions> = { skipUnreachable: "flag", comment: "other", ...CALL };
const ROLLBACK: Schema<RollbackOptions> = {
  ifVersion: "other",
  ifUnchanged: "other",
  ttl: "other",
  comment: "other",
  requestId: "other",
  ...CALL,
};

/** Returns the key history methods of a client, without sending a request. */
export function keyHistory(client: BaseClient): KeyHistory {
  return new KeyHistory(client);
}

/** Manages history policies, reads past versions, and rolls keys back. */
export class KeyHistory {
  readonly #calls: Calls;

  /** @internal */
  constructor(client: BaseClient) {
    this.#calls = client[INTERNALS]();
  }

  /**
   * Creates the policy of a prefix or a pattern or changes its limits, and waits until the existing values are recorded.
   * Needs the admin permission. `timeoutMs` includes the wait, which is otherwise limited only by `signal`. The server's
   * warning about a probable mistake, such as a `*` in a prefix, is logged with `console.warn`.
   */
  async enableHistory(keys: string | HistoryPattern, options: EnableHistoryOptions = {}): Promise<HistoryPolicy> {
    checkOptions("enableHistory", options, ENABLE);
    const { versions, keep, grace = 0 } = options;
    const scope = scopeOf("enableHistory", keys);
    const request = {
      ...scope,
      ...(versions !== undefined && { versions: uint("versions", versions, "INVALID_REQUEST") }),
      ...(keep !== undefined && { keepSeconds: uint("keep", keep, "INVALID_REQUEST") }),
      graceSeconds: uint("grace", grace, "INVALID_REQUEST"),
    };
    const name = "pattern" in scope ? scope.pattern : scope.prefix;
    const deadline = options.timeoutMs === undefined ? Infinity : this.#calls.deadline(options);

    const { policy, warning } = await this.#calls.write("enableHistory", request, options);
    if (warning !== "") {
      console.warn(`kvstore: history policy ${JSON.stringify(name)}: ${warning}`);
    }
    if (policy?.ready) {
      return policyOf(policy);
    }

    const find = async (call: CallOptions) => (await this.historyPolicies(call)).find((each) => each.prefix === name);
    return awaitBuild(this.#calls, find, "policy", name, deadline, options);
  }

  /** Removes a policy and deletes its history. Returns whether the policy existed. Needs the admin permission. */
  async disableHistory(keys: string | Pick<HistoryPattern, "pattern">, options: CallOptions = {}): Promise<boolean> {
    checkOptions("disableHistory", options, CALL);
    const request = scopeOf("disableHistory", keys);
    return (await this.#calls.write("disableHistory", request, options)).disabled;
  }

  /** Lists the policies that cover keys which the user may read, in prefix order. */
  async historyPolicies(options: CallOptions = {}): Promise<HistoryPolicy[]> {
    checkOptions("historyPolicies", options, CALL);
    return (await this.#calls.read("listHistoryPolicies", {}, options)).policies.map(policyOf);
  }

  /** Iterates over the versions of a key, newest first. `timeoutMs` applies to each page. */
  async *history(key: string, options: HistoryOptions = {}): AsyncGenerator<KeyVersion, void, undefined> {
    checkOptions("history", options, LIST);
    yield* this.#versions({ key: keyText(key) }, options);
  }

  /** Like `history`, for all keys under a prefix, in key order. */
  async *historyPrefix(prefix: string, options: HistoryOptions = {}): AsyncGenerator<KeyVersion, void, undefined> {
    checkOptions("historyPrefix", options, LIST);
    yield* this.#versions({ prefix: prefixText(prefix) }, options);
  }

  async *#versions(keys: { key: string } | { prefix: string }, options: HistoryOptions): AsyncGenerator<KeyVersion, void, undefined> {
    const { since, pageSize } = options;
    const request = {
      ...keys,
      ...(since !== undefined && { sinceMs: unixMs("since", since) }),
      ...(pageSize !== undefined && { limit: uint("pageSize", pageSize, "INVALID_LIMIT") }),
      deletedOnly: options.deletedOnly === true,
      omitValues: options.omitValues === true,
      pageToken: "",
    };

    do {
      const page = await this.#calls.read("listVersions", request, options);
      for (const message of page.versions) {
        this.#calls.check(options.signal);
        yield keyVersionOf(message);
      }
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
  }

  /** Reads one version of a key. Returns `undefined` if the history does not have that version. */
  async getVersion(key: string, wanted: bigint, options: CallOptions = {}): Promise<KeyVersion | undefined> {
    checkOptions("getVersion", options, CALL);
    const request = { key: keyText(key), version: version("the version", wanted) };
    return this.#calls.read("getVersion", request, options).then(
      (response) => keyVersionOf(required(response.version, "version")),
      undefinedOn("key-not-found"),
    );
  }

  /**
   * Reads a key as it was at a past time, or returns `undefined` if it did not exist. The entry's `ttl` is the full lifetime
   * that the key had then, and not the time that was left.
   */
  async getAt(key: string, time: Date, options: CallOptions = {}): Promise<Entry | undefined> {
    checkOptions("getAt", options, CALL);
    const request = { key: keyText(key), timeMs: unixMs("time", time) };
    return (await this.#calls.read("readAt", request, options)).versions.map(pastEntryOf)[0];
  }

  /**
   * Like `getAt`, for all keys under a prefix, in key order. One policy must cover the entire prefix. All reads of one time
   * see the same state, which has each transaction whole or not at all. `timeoutMs` applies to each page.
   */
  async *rangeAt(prefix: string, time: Date, options: RangeAtOptions = {}): AsyncGenerator<Entry, void, undefined> {
    checkOptions("rangeAt", options, RANGE_AT);
    const { start = "", end = "", pageSize } = options;
    const request = {
      prefix: prefixText(prefix),
      timeMs: unixMs("time", time),
      startKey: text(start, "start", "INVALID_KEY"),
      endKey: text(end, "end", "INVALID_KEY"),
      ...(pageSize !== undefined && { limit: uint("pageSize", pageSize, "INVALID_LIMIT") }),
      omitValues: options.keysOnly === true,
      pageToken: "",
    };

    do {
      const page = await this.#calls.read("readAt", request, options);
      for (const message of page.versions) {
        this.#calls.check(options.signal);
        yield pastEntryOf(message);
      }
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
  }

  /**
   * Writes a past version of a key again, or throws `version-mismatch`. `ifVersion: 0n` revives a deleted key. Returns
   * the key's new version, or `0n` if the restored version is a removal.
   */
  async rollback(key: string, toVersion: bigint, options: RollbackOptions): Promise<bigint> {
    checkOptions("rollback", options ?? {}, ROLLBACK);
    const { ifVersion, ...fields } = writeFields(key, options ?? {});
    if (ifVersion === undefined) {
      throw invalid("INVALID_OPTION", "rollback needs ifUnchanged or ifVersion, so that it cannot overwrite an unseen change");
    }
    if (version("toVersion", toVersion) === 0n) {
      throw invalid("INVALID_VERSION", "toVersion is 0n; pass a version from the key's history, or use delete");
    }

    const request = { steps: [{ key: keyText(key), toVersion, ifVersion, ...expiry(options) }], ...fields };
    const { versions } = await this.#calls.write("rollback", request, options, HEDGED_WRITE);
    return required(versions[0], "version");
  }

  /** Plans the return of a prefix to its state at `time`, and changes nothing. `timeoutMs` applies to each page. */
  async planRollback(prefix: string, time: Date, options: CallOptions = {}): Promise<RollbackPlan> {
    checkOptions("planRollback", options, CALL);
    const request = { prefix: prefixText(prefix), timeMs: unixMs("time", time), pageToken: "" };
    const pages: RollbackStep[][] = [];
    const unreachableKeys: string[] = [];
    const leasedKeys: string[] = [];

    let approximate = false;
    let keys = 0;
    do {
      const page = await this.#calls.read("planRollback", request, options);
      keys += page.steps.length + page.unreachableKeys.length + page.leasedKeys.length;
      if (keys > PLAN_KEYS_MAX) {
        const message = `the rollback plan has more than ${PLAN_KEYS_MAX} keys; roll back longer prefixes one by one`;
        throw new KvError("other", "FAILED_PRECONDITION", "FAILED_PRECONDITION", message);
      }

      if (page.steps.length > 0) {
        pages.push(page.steps.map(stepOf));
      }
      unreachableKeys.push(...page.unreachableKeys);
      leasedKeys.push(...page.leasedKeys);
      approximate ||= page.approximate;
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
    return { pages, unreachableKeys, leasedKeys, approximate };
  }

  /**
   * Applies a plan, and returns the number of restored keys. Each page is atomic, and has its own `timeoutMs`. A page that
   * a quota rejects is retried after the other pages, because they may delete keys. If a page fails, the applied pages stay
   * applied, and the error's `metadata.restored` counts their keys. Plan again to continue.
   */
  async applyRollback(plan: RollbackPlan, options: ApplyRollbackOptions = {}): Promise<number> {
    checkOptions("applyRollback", options, APPLY);
    if (!Array.isArray(plan?.pages)) {
      throw invalid("INVALID_REQUEST", "applyRollback needs the awaited result of planRollback");
    }
    if (plan.unreachableKeys.length > 0 && options.skipUnreachable !== true) {
      const message =
        `the history does not reach the plan's time for ${plan.unreachableKeys.length} of its keys, ` +
        `such as ${JSON.stringify(plan.unreachableKeys[0])}; set skipUnreachable to restore the other keys`;
      throw new KvError("other", "FAILED_PRECONDITION", "FAILED_PRECONDITION", message);
    }

    const comment = commentOf(options);
    let pages = plan.pages.map((page) => page.map(stepOf)).filter((steps) => steps.length > 0);
    let restored = 0;

    for (let retries = 0; ; retries++) {
      const deferred = [];
      let rejection: KvError | undefined;
      for (const steps of pages) {
        const request = { steps, requestId: idOf(undefined), ...comment };
        try {
          await this.#calls.write("rollback", request, options, HEDGED_WRITE);
          restored += steps.length;
        } catch (error) {
          if (!(error instanceof KvError && error.kind === "quota-exceeded")) {
            throw error instanceof KvError ? withProgress(error, restored) : error;
          }
          deferred.push(steps);
          rejection = error;
        }
      }

      if (rejection === undefined) {
        return restored;
      }
      if (restored === 0 || retries === QUOTA_RETRIES) {
        throw withProgress(rejection, restored);
      }
      pages = deferred;
      await this.#calls.sleep(QUOTA_RETRY_MS, options.signal);
    }
  }

  /**
   * Deletes the past versions of a key, and returns how many it deleted. A deleted key loses its
   * entire history. Needs the admin permission.
   */
  async purgeHistory(key: string, options: CallOptions = {}): Promise<number> {
    checkOptions("purgeHistory", options, CALL);
    const request = { key: keyText(key) };
    return (await this.#calls.write("purgeHistory", request, options)).purged;
  }

  /**
   * Like `purgeHistory`, for all keys under a prefix. The purge is not atomic, so repeat it after an error. `timeoutMs`
   * applies to each page.
   */
  async purgeHistoryPrefix(prefix: string, options: PurgeHistoryOptions = {}): Promise<number> {
    checkOptions("purgeHistoryPrefix", options, PURGE);
    const request = { prefix: prefixText(prefix), pageToken: "" };
    if (prefix === "" && options.all !== true) {
      throw invalid("INVALID_REQUEST", "the prefix is empty; set all to purge the history of every key");
    }

    let purged = 0;
    do {
      const page = await this.#calls.write("purgeHistory", request, options);
      purged += page.purged;
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
    return purged;
  }
}

/** Returns the request fields that select the keys of a policy. */
function scopeOf(method: string, keys: string | HistoryPattern): { prefix: string } | { pattern: string; delimiter: string } {
  if (!isPlainObject(keys)) {
    return { prefix: prefixText(keys) };
  }

  checkOptions(method, keys, PATTERN);
  const { pattern, delimiter = "" } = keys as HistoryPattern;
  if (text(pattern, "the pattern", "INVALID_REQUEST") === "") {
    throw invalid("INVALID_REQUEST", "the pattern is empty; it needs a wildcard, as in tenants/*/config/");
  }
  return { pattern, delimiter: text(delimiter, "the delimiter", "INVALID_REQUEST") };
}

function prefixText(prefix: unknown): string {
  return text(prefix, "the prefix", "INVALID_KEY");
}

/** Rejects numbers, because seconds and milliseconds are easily confused. */
function unixMs(name: string, time: Date): bigint {
  const ms = time?.getTime?.();
  if (!(ms >= 0)) {
    throw invalid("INVALID_REQUEST", `${name} is ${String(time)}; it must be a valid Date in 1970 or later`);
  }
  return BigInt(ms);
}

function stepOf(step: { key: string; toVersion?: bigint | undefined; ifVersion?: bigint | undefined; ttl?: number | undefined }): RollbackStep {
  const { key, toVersion, ifVersion } = step;
  return { key: keyText(key), toVersion: version("toVersion", toVersion), ifVersion: version("ifVersion", ifVersion), ...expiry(step) };
}

function withProgress(error: KvError, restored: number): KvError {
  const message = `the rollback stopped after restoring ${restored} of its keys: ${error.message}`;
  return new KvError(error.kind, error.code, error.reason, message, { ...error.metadata, restored: String(restored) }, { cause: error });
}
