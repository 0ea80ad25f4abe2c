// Counts and purges versions, one page at a time. Contains no UI code.

import type {
  CountVersionsResponse,
  PurgeHistoryResponse,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { KvError } from "../../../clients/typescript/src/browser.js";
import { several } from "../text.js";

export const COUNT_PAGES_MAX = 20;
const PURGE_PAGES_MAX = 100_000;

export interface VersionCount {
  versions: number;
  keys: number;
  /** False if the numbers are lower bounds. */
  complete: boolean;
}

export async function countVersions(
  countPage: (pageToken: string) => Promise<CountVersionsResponse>,
): Promise<VersionCount> {
  const total = { versions: 0, keys: 0, complete: false };
  let pageToken = "";

  for (let page = 0; page < COUNT_PAGES_MAX && !total.complete; page++) {
    const { versions, keys, nextPageToken } = await countPage(pageToken);
    total.versions += versions;
    total.keys += keys;
    pageToken = nextPageToken;
    total.complete = pageToken === "";
  }
  return total;
}

/** Returns a text such as "at least 40 past versions of 3 keys". */
export function describeCount({ versions, keys, complete }: VersionCount): string {
  const amount = `${complete ? "" : "at least "}${several(versions, "past version")}`;
  return keys > 0 ? `${amount} of ${several(keys, "key")}` : amount;
}

export interface PurgeOutcome {
  purged: number;
  complete: boolean;
  failure?: KvError;
}

/** Ends early at a stop or at a failed page. A purge is idempotent, so it can be run again. */
export async function purgePages(
  purgePage: (pageToken: string) => Promise<PurgeHistoryResponse>,
  signal: AbortSignal,
  progress: (versions: number) => void,
): Promise<PurgeOutcome> {
  const outcome = { purged: 0, complete: false };
  let pageToken = "";

  for (let page = 0; page < PURGE_PAGES_MAX && !outcome.complete && !signal.aborted; page++) {
    try {
      const { purged, nextPageToken } = await purgePage(pageToken);
      outcome.purged += purged;
      pageToken = nextPageToken;
    } catch (thrown) {
      if (!(thrown instanceof KvError)) {
        throw thrown;
      }
      return { ...outcome, failure: thrown };
    }
    outcome.complete = pageToken === "";
    progress(outcome.purged);
  }
  return outcome;
}
