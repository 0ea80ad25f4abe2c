// Polls alarms, current metrics and key counts. All of them need the `observe` permission.

import type { ObserveResponse } from "../gen/kvstore/admin/v1/admin_pb.js";
import { admin, kvService } from "./api.js";
import { type Count, countsOf } from "./counts.js";
import { usePolled } from "./load.js";

const OBSERVE_INTERVAL_MS = 4_000;
/** Stats makes the nodes recount the shards that have changed, so it is polled less often. */
const STATS_INTERVAL_MS = 10_000;
/** The node waits up to two seconds for its peers, and up to four for distant ones. */
export const FAN_OUT_TIMEOUT_MS = 6_000;

/** Returns the current alarms and metrics, or `undefined` if the last poll failed. */
export function useObserved(): ObserveResponse | undefined {
  const { value, failure } = usePolled(
    (signal) => admin.observe({}, { signal, timeoutMs: FAN_OUT_TIMEOUT_MS }),
    OBSERVE_INTERVAL_MS,
  );
  return failure ? undefined : value;
}

/** Returns the count of each of the `listed` shards. */
export function useCounts(listed: readonly Count[]): readonly Count[] {
  const { value, failure } = usePolled(
    (signal) => kvService.stats({}, { signal, timeoutMs: FAN_OUT_TIMEOUT_MS }),
    STATS_INTERVAL_MS,
  );
  return countsOf(listed, failure ? undefined : value?.shards);
}
