// Polls the alarms and current metrics of all nodes while the page is visible.

import { useEffect, useState } from "preact/hooks";

import type { ObserveResponse } from "../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "./api.js";

const PAUSE_MS = 2_000;
/** The node waits up to one second for its peers. */
const TIMEOUT_MS = 3_000;

/** Returns the last response, or `undefined` if there is none, as with an older release. */
export function useObserved(): ObserveResponse | undefined {
  const [observed, setObserved] = useState<ObserveResponse>();
  useEffect(() => {
    const stop = new AbortController();
    let timer: ReturnType<typeof setTimeout>;
    const look = async (): Promise<void> => {
      if (!document.hidden) {
        const limits = { timeoutMs: TIMEOUT_MS, signal: stop.signal };
        const answer = await admin.observe({}, limits).catch(() => undefined);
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
