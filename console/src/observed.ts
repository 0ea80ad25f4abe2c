// Polls alarms, current metrics, key counts and the shard layout while the page is visible.

import { useEffect, useState } from "preact/hooks";

import type { ObserveResponse } from "../gen/kvstore/admin/v1/admin_pb.js";
import { admin, read } from "./api.js";
import { type Count, countsOf } from "./counts.js";
import { shardOf } from "./shard.js";

const PAUSE_MS = 2_000;
/** The node waits up to two seconds for its peers. */
const TIMEOUT_MS = 3_000;

/** Returns the last response, or `undefined` if there is none, as with an older release. */
export function useObserved(): ObserveResponse | undefined {
  return usePolled((signal) => admin.observe({}, { signal, timeoutMs: TIMEOUT_MS }));
}

/** Returns the count of each of the `listed` shards. */
export function useCounts(listed: readonly Count[]): readonly Count[] {
  const stats = usePolled<{ shards?: Count[] }>(async () =>
    JSON.parse(await read("api/v1/kv/stats", AbortSignal.timeout(TIMEOUT_MS))),
  );
  return countsOf(listed, stats?.shards);
}

/** The part of the ring that maps keys to shards. An error response has neither field. */
interface Layout {
  shards?: number;
  keyGroups?: { delimiter: string; segments: number };
}

/** Returns the number of the shard that holds `key`, once the cluster's layout is known. */
export function useShardOf(key: string): number | undefined {
  const layout = usePolled<Layout>(async () =>
    JSON.parse(await read("api/v1/ring", AbortSignal.timeout(TIMEOUT_MS))),
  );
  const rule = layout?.keyGroups;
  const group = rule ? key.split(rule.delimiter, rule.segments).join(rule.delimiter) : key;
  return layout?.shards ? shardOf(group, layout.shards) : undefined;
}

/** Calls `load` periodically. Returns its last result, or `undefined` if that call failed. */
function usePolled<T>(load: (signal: AbortSignal) => Promise<T>): T | undefined {
  const [observed, setObserved] = useState<T>();
  useEffect(() => {
    const stop = new AbortController();
    let timer: ReturnType<typeof setTimeout>;
    const look = async (): Promise<void> => {
      if (!document.hidden) {
        const answer = await load(stop.signal).catch(() => undefined);
        if (!stop.signal.aborted) {
          setObserved(answer);
        }
      }
      if (!stop.signal.aborted) {
        timer = setTimeout(look, PAUSE_MS);
      }
    };
    void look();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, []);
  return observed;
}
