// Polls the node for the cluster's state while the page is visible.

import { useRef } from "preact/hooks";

import { admin, errorOf, type KvError, maintenance } from "./api.js";
import { reachedByOthers } from "./links.js";
import { usePolled } from "./load.js";
import { FAN_OUT_TIMEOUT_MS } from "./observed.js";
import { type Cluster, judge, type Verdict } from "./verdict.js";

const PAUSE_MS = 1_500;
/** Together with the poll interval, this reports an unresponsive node within five seconds. */
const TIMEOUT_MS = 3_000;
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
  /** Polls now, for example after an action that changes the cluster. */
  again(): void;
}

type Snapshot = Omit<View, "failure" | "again">;

async function fetchCluster(signal: AbortSignal): Promise<Cluster> {
  const limit = { timeoutMs: TIMEOUT_MS, signal };
  const [status, { nodes }, { shards }, health, settings] = await Promise.all([
    admin.status({}, limit),
    admin.listNodes({}, limit),
    admin.listShards({}, { ...limit, timeoutMs: FAN_OUT_TIMEOUT_MS }),
    maintenance.getClusterHealth({ allLinks: true }, limit).catch((thrown: unknown) => {
      if (errorOf(thrown).code !== "PERMISSION_DENIED") {
        throw thrown;
      }
      return undefined;
    }),
    // A standalone node may have no cluster settings.
    admin.getClusterSettings({}, limit).then(
      (answer) => answer.settings,
      () => undefined,
    ),
  ]);

  const reports = new Map(health?.nodes.map((report) => [report.id, report]));
  const reached = reachedByOthers(health?.nodes ?? [], status.node);
  const members = nodes.map((node) => {
    const report = reports.get(node.id);
    const { reachable = true, cordoned = false, degradationText = "", links = [] } = report ?? {};
    const noReplicaReason = report?.noReplicaReason ?? "";
    const member = { ...node, reachable, cordoned, degradationText, links, noReplicaReason };
    if (reachable || !reached.has(node.id)) {
      return member;
    }
    // Only the link to the responding node is down.
    const state = node.state === "down" ? "up" : node.state;
    return { ...member, state, reachable: true, detail: `No link to ${status.node}` };
  });
  const etcdUrls = health?.etcdMode
    ? health.nodes.map(({ etcdUrl }) => etcdUrl).filter((url) => url !== "")
    : undefined;
  const { pendingSplit, resharding, splitCancellation } = health ?? {};
  return {
    status,
    nodes: members,
    shards,
    settings,
    pendingSplit,
    resharding,
    splitCancellation,
    etcdUrls,
  };
}

function updated(last: Snapshot, cluster: Cluster): Snapshot {
  const now = Date.now();
  const verdict = judge(cluster);
  const before = last.cluster === undefined || now - last.heard > GAP_MAX_MS;
  const since = new Map(
    verdict.problems.map(({ id }) => [id, last.since.get(id) ?? { at: now, before }]),
  );
  return { cluster, verdict, since, heard: now };
}

function unknown(): Snapshot {
  return { cluster: undefined, verdict: undefined, since: new Map(), heard: Date.now() };
}

/** Returns the latest known cluster state. Sends no requests without the `observe` permission. */
export function useCluster(observe: boolean): View {
  const last = useRef(unknown());
  const { value, failure, again } = usePolled(
    async (signal) => {
      last.current = observe ? updated(last.current, await fetchCluster(signal)) : unknown();
      return last.current;
    },
    observe ? PAUSE_MS : undefined,
    [observe],
  );
  return { ...(value ?? unknown()), failure, again };
}
