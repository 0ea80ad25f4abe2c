// Key history and rollbacks. The methods are not part of `Client`, so that bundlers omit them where they are unused.

import { commentOf, expiry, idOf, keyText, text, uint, version } from "./arguments.js";
import type { CallOptions, Calls } from "./calls.js";
import { INTERNALS, writeFields, type BaseClient, type CommentOptions, type DeleteOptions } from "./client.js";
import type { Entry } from "./entry.js";
import { invalid, KvError, undefinedOn } from "./errors.js";
import { keyVersionOf, policyOf, required } from "./history-types.js";
import type { HistoryPolicy, KeyVersion, RollbackPlan, RollbackStep } from "./history-types.js";
import { CALL, checkOptions, type Schema } from "./options.js";
import { awaitBuild } from "./readiness.js";
import { HISTORY_VERSION, type VersionCheck } from "./version.js";

export interface EnableHistoryOptions extends CallOptions {
  /** The number of versions to keep for each key, from 2 to 250. Defaults to the policy's current value, or to 20. */
  versions?: number | undefined;
  /** How long to keep a replaced or deleted version, in whole seconds. Defaults to the current value, or to 90 days. */
  keep?: number | undefined;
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

/** A rollback needs `ifVersion` or `ifUnchanged`, so that it never overwrites an unseen change. */
export type RollbackOptions = DeleteOptions & {
  /** Seconds until the restored value expires, where 0 means never. By default, the version's own TTL starts again. */
  ttl?: number | undefined;
} & ({ ifVersion: bigint } | { ifUnchanged: Entry | undefined });

export interface ApplyRollbackOptions extends CallOptions, CommentOptions {
  /** Applies a plan that has unreachable keys, and leaves those keys alone. */
  skipUnreachable?: boolean | undefined;
}

/** Bounds the memory of a plan. */
const PLAN_KEYS_MAX = 100_000;

const ENABLE: Schema<EnableHistoryOptions> = { versions: "other", keep: "other", ...CALL };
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

/** Returns the key history methods of a client, without sending a request. They need cluster version 6. */
export function keyHistory(client: BaseClient): KeyHistory {
  return new KeyHistory(client);
}

/** Manages history policies, reads past versions, and rolls keys back. */
export class KeyHistory {
  readonly #calls: Calls;
  readonly #version: VersionCheck;

  /** @internal */
  constructor(client: BaseClient) {
    [this.#calls, this.#version] = client[INTERNALS]();
  }

  /**
   * Creates the policy of a prefix or changes its limits, and waits until the existing values are recorded. Needs the
   * admin permission. `timeoutMs` includes the wait, which is otherwise limited only by `signal`.
   */
  async enableHistory(prefix: string, options: EnableHistoryOptions = {}): Promise<HistoryPolicy> {
    checkOptions("enableHistory", options, ENABLE);
    const { versions, keep } = options;
    const request = {
      prefix: prefixText(prefix),
      ...(versions !== undefined && { versions: uint("versions", versions, "INVALID_REQUEST") }),
      ...(keep !== undefined && { keepSeconds: uint("keep", keep, "INVALID_REQUEST") }),
    };
    const deadline = options.timeoutMs === undefined ? Infinity : this.#calls.deadline(options);

    const { policy } = await this.#run(true, options, (stub, call) => stub.enableHistory(request, call));
    if (policy?.ready) {
      return policyOf(policy);
    }

    const find = async (call: CallOptions) => (await this.historyPolicies(call)).find((each) => each.prefix === prefix);
    return awaitBuild(this.#calls, find, "policy", prefix, deadline, options);
  }

  /** Removes a policy and deletes its history. Returns whether the policy existed. Needs the admin permission. */
  async disableHistory(prefix: string, options: CallOptions = {}): Promise<boolean> {
    checkOptions("disableHistory", options, CALL);
    const request = { prefix: prefixText(prefix) };
    return (await this.#run(true, options, (stub, call) => stub.disableHistory(request, call))).disabled;
  }

  /** Lists the policies that cover keys which the user may read, in prefix order. */
  async historyPolicies(options: CallOptions = {}): Promise<HistoryPolicy[]> {
    checkOptions("historyPolicies", options, CALL);
    return (await this.#run(false, options, (stub, call) => stub.listHistoryPolicies({}, call))).policies.map(policyOf);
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
      const page = await this.#run(false, options, (stub, call) => stub.listVersions(request, call));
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
    return this.#run(false, options, (stub, call) => stub.getVersion(request, call)).then(
      (response) => keyVersionOf(required(response.version, "version")),
      undefinedOn("key-not-found"),
    );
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
    const { versions } = await this.#run(true, options, (stub, call) => stub.rollback(request, call));
    return required(versions[0], "version");
  }

  /** Plans the return of a prefix to its state at `time`, and changes nothing. `timeoutMs` applies to each page. */
  async planRollback(prefix: string, time: Date, options: CallOptions = {}): Promise<RollbackPlan> {
    checkOptions("planRollback", options, CALL);
    const request = { prefix: prefixText(prefix), timeMs: unixMs("time", time), pageToken: "" };
    const pages: RollbackStep[][] = [];
    const unreachableKeys: string[] = [];
    const leasedKeys: string[] = [];

    let keys = 0;
    do {
      const page = await this.#run(false, options, (stub, call) => stub.planRollback(request, call));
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
      request.pageToken = page.nextPageToken;
    } while (request.pageToken !== "");
    return { pages, unreachableKeys, leasedKeys };
  }

  /**
   * Applies a plan, and returns the number of restored keys. Each page is atomic, and has its own `timeoutMs`. If a page
   * fails, the earlier pages stay applied, and the error's `metadata.restored` counts their keys. Plan again to continue.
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

    const requests = plan.pages.map((page) => ({ steps: page.map(stepOf), requestId: idOf(undefined), ...commentOf(options) }));
    let restored = 0;
    for (const request of requests.filter(({ steps }) => steps.length > 0)) {
      try {
        await this.#run(true, options, (stub, call) => stub.rollback(request, call));
      } catch (error) {
        throw error instanceof KvError ? withProgress(error, restored) : error;
      }
      restored += request.steps.length;
    }
    return restored;
  }

  /** Deletes all versions of a key except the newest, and returns how many it deleted. Needs the admin permission. */
  async purgeHistory(key: string, options: CallOptions = {}): Promise<number> {
    checkOptions("purgeHistory", options, CALL);
    const request = { key: keyText(key) };
    return (await this.#run(true, options, (stub, call) => stub.purgeHistory(request, call))).purged;
  }

  readonly #run: Calls["run"] = async (write, options, attempt) =>
    this.#calls.run(write, await this.#version.require(options, HISTORY_VERSION), attempt);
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

function stepOf({ key, toVersion, ifVersion }: Partial<Record<keyof RollbackStep, unknown>>): RollbackStep {
  return { key: keyText(key), toVersion: version("toVersion", toVersion), ifVersion: version("ifVersion", ifVersion) };
}

function withProgress(error: KvError, restored: number): KvError {
  const message = `the rollback stopped after restoring ${restored} of its keys: ${error.message}`;
  return new KvError(error.kind, error.code, error.reason, message, { ...error.metadata, restored: String(restored) }, { cause: error });
}
