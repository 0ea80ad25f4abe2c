// Reads and changes the history, for the pages that load on demand.

import type { KeyVersion } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { keyHistory } from "../../../clients/typescript/src/history.js";
import { errorOf, historyService, kv } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { Store } from "../store.js";

/** Unlike `historyService`, this client retries. */
export const historyClient = keyHistory(kv);

/** Changes after each rollback or purge in this tab, so that the page can read its data again. */
export const historyEdits = new Store(0);

export function noteHistoryEdit(): void {
  historyEdits.set(historyEdits.value + 1);
}

/** Returns `undefined` if the history does not have the version. It never has version 0. */
export async function readVersion(
  key: string,
  version: bigint | undefined,
  signal: AbortSignal,
): Promise<KeyVersion | undefined> {
  if (!version) {
    return undefined;
  }

  try {
    return (await historyService.getVersion({ key, version }, { signal, timeoutMs: TIMEOUT_MS }))
      .version;
  } catch (thrown) {
    if (errorOf(thrown).code === "NOT_FOUND") {
      return undefined;
    }
    throw thrown;
  }
}
