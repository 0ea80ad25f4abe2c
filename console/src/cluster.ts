// Polls the node for the cluster's state while the page is visible.

import { useEffect, useState } from "preact/hooks";

import { admin, errorOf, type KvError } from "./api.js";
import { type Cluster, judge, type Verdict } from "./verdict.js";

const PAUSE_MS = 1_500;
/** Together with the poll interval, this reports an unresponsive node within five seconds. */
const TIMEOUT_MS = 2_000;
/** After a longer gap between responses, the start time of a problem is unknown. */
const GAP_MAX_MS = 10_000;

/** When this page first observed a problem. */
export interface Since {
  readonly at: number;
  /** True if the problem already existed at the first poll. */
  readonly before: boolean;
}

export interface View {
  readonly cluster: Cluster | undefined;
  readonly verdict: Verdict | undefined;
  readonly since: ReadonlyMap<string, Since>;
  /** The error of the last poll, or `undefined` if it succeeded. */
  readonly failure: KvError | undefined;
  /** The time of the last response, or else of the first request. */
  readonly heard: number;
}

async function ask(): Promise<Cluster> {
  const limit = { timeoutMs: TIMEOUT_MS };
  const [status, { nodes }, { shards }, settings] = await Promise.all([
    admin.status({}, limit),
    admin.listNodes({}, limit),
    admin.listShards({}, limit),
    // A standalone node may have no cluster settings.
    admin.getClusterSettings({}, limit).then(
      (answer) => answer.settings,
      () => undefined,
    ),
  ]);
  return { status, nodes, shards, settings };
}

function answered(last: View, cluster: Cluster): View {
  const now = Date.now();
  const verdict = judge(cluster);
  const before = last.cluster === undefined || now - last.heard > GAP_MAX_MS;
  const since = new Map(
    verdict.problems.map(({ id }) => [id, last.since.get(id) ?? { at: now, before }]),
  );
  return { cluster, verdict, since, failure: undefined, heard: now };
}

/** Returns the latest known cluster state, and keeps polling it. */
export function useCluster(): View {
  const [view, setView] = useState<View>({
    cluster: undefined,
    verdict: undefined,
    since: new Map(),
    failure: undefined,
    heard: Date.now(),
  });
  useEffect(() => {
    let timer: ReturnType<typeof setTimeout> | undefined;
    let asking = false;
    const look = async (): Promise<void> => {
      clearTimeout(timer);
      if (asking || document.hidden) {
        return;
      }
      asking = true;
      try {
        const cluster = await ask();
        setView((last) => answered(last, cluster));
      } catch (thrown) {
        const failure = errorOf(thrown);
        setView((last) => ({ ...last, failure }));
      }
      asking = false;
      timer = setTimeout(look, PAUSE_MS);
    };
    void look();
    document.addEventListener("visibilitychange", look);
    return () => {
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", look);
    };
  }, []);
  return view;
}
