// Assesses cluster health: its state, its problems and their remedies. Contains no UI code.

import type {
  Alarm,
  ClusterSettings,
  Node,
  NodeHealth,
  PendingSplit,
  Resharding,
  Shard,
  StatusResponse,
} from "../gen/kvstore/admin/v1/admin_pb.js";
import { badLinks } from "./links.js";
import { count, listed, several, span } from "./text.js";

/** A node and, if it is known, its health. */
export type Member = Node &
  Partial<
    Pick<NodeHealth, "reachable" | "cordoned" | "degradationText" | "links" | "noReplicaReason">
  >;

/** The combined responses of one poll of the node. */
export interface Cluster {
  readonly nodes: readonly Member[];
  readonly shards: readonly Shard[];
  /** The node that answered. */
  readonly status: StatusResponse;
  readonly settings: ClusterSettings | undefined;
  readonly pendingSplit?: PendingSplit | undefined;
  readonly resharding?: Resharding | undefined;
  /** Why the last resharding was cancelled, if it was. */
  readonly splitCancellation?: string | undefined;
  /** The published URLs of the etcd ports, or `undefined` if the cluster is not in etcd mode. */
  readonly etcdUrls?: readonly string[] | undefined;
}

export interface Problem {
  /** A stable id for as long as the problem persists. */
  readonly id: string;
  readonly what: string;
  readonly todo: string;
  /** The node whose metrics show the problem. */
  readonly node?: string;
  /** The alarm that reports the problem. */
  readonly alarm?: Alarm;
}

export interface Verdict {
  /** `well`: healthy. `weak`: available, but degraded. `broken`: at least partly unavailable. */
  readonly state: "well" | "weak" | "broken";
  readonly sentence: string;
  /** How many more node failures the cluster tolerates, as a sentence. */
  readonly outlook: string;
  readonly problems: readonly Problem[];
}

export function isAway({ state, reachable }: Member): boolean {
  return state === "down" || state === "lost" || reachable === false;
}

export function isDegraded(node: Member): boolean {
  return Boolean(node.degradationText) && !isAway(node);
}

/** True if a quorum cannot rely on the node. */
function isImpaired(node: Member): boolean {
  return isAway(node) || isDegraded(node);
}

/** Returns why a shard is unavailable, or an empty string if it is available. */
export function obstacle(
  { leader, voters }: Shard,
  nodes: readonly Node[],
): "" | "no majority" | "no leader" {
  const away = new Set(nodes.filter(isAway).map(({ id }) => id));
  const there = voters.filter((id) => !away.has(id));
  if (voters.length > 0 && 2 * there.length <= voters.length) {
    return "no majority";
  }
  return leader === "" || away.has(leader) ? "no leader" : "";
}

/** Returns how many more nodes can fail before some documents become unavailable. */
export function spare({ nodes, shards }: Cluster): number {
  const impaired = new Set(nodes.filter(isImpaired).map(({ id }) => id));
  const left = shards.map(({ voters }) => {
    const majority = Math.floor(voters.length / 2) + 1;
    return voters.filter((id) => !impaired.has(id)).length - majority;
  });
  return Math.max(0, Math.min(...left));
}

function outlook(cluster: Cluster): string {
  const { nodes, shards } = cluster;
  if (shards.length === 0) {
    return "";
  }
  if (nodes.length === 1) {
    return "This is the only node. While it is down, nothing can be read or written.";
  }
  const more = spare(cluster);
  if (more === 0) {
    const effect = nodes.some(isDegraded) ? "may become slow or" : "will become";
    return `If one more node fails, documents ${effect} unavailable.`;
  }
  return nodes.some(isImpaired)
    ? `${several(more, "more node")} can fail without loss of availability.`
    : `${more === 1 ? "Any one node" : `Any ${count(more)} nodes`} can fail without loss of availability.`;
}

function awayProblem(node: Member, { nodes, settings }: Cluster): Problem {
  const replaced = node.state === "lost" ? "Its replicas are being rebuilt on other nodes." : "";
  const cordoned = node.cordoned ? "It is cordoned, so it is not replaced automatically." : "";
  const after = settings?.replaceAfterSeconds ?? 0;
  const spares =
    nodes.filter((other) => !isAway(other)).length >= (settings?.replicationFactor ?? Infinity);
  const hasZones = nodes.some((other) => other.zone !== node.zone);
  const unless = hasZones ? ", unless that would reduce zone diversity" : "";
  const soon =
    spares && after > 0
      ? `After ${span(after)} of downtime, its replicas are rebuilt on other nodes${unless}.`
      : "";
  return {
    id: `away ${node.id}`,
    what: `${node.id} is not responding.`,
    todo: `Restart it (its address was ${node.address}). ${replaced || cordoned || soon}`.trim(),
  };
}

function degradedProblem({ id, degradationText }: Member): Problem {
  return {
    id: `degraded ${id}`,
    what: `${id} is degraded, because ${degradationText}.`,
    todo: "Check its disk and CPU. It gets its leaderships back after a stable period.",
    node: id,
  };
}

/** Describes the bad links between running nodes, with one problem for each state. */
function linkProblems(nodes: readonly Member[]): Problem[] {
  const links = badLinks(nodes.filter((node) => !isAway(node)));
  return [...new Set(links.map(({ state }) => state))].map((state) => {
    const names = links.filter((link) => link.state === state).map(({ ends }) => ends.join(" ↔ "));
    const subject = names.length === 1 ? `link ${names[0]} is` : `links ${listed(names)} are`;
    return {
      id: `links ${state}`,
      what: `The ${subject} ${state}.`,
      todo: "Check the firewalls, routes and bandwidth between the nodes. The cluster map shows all links.",
    };
  });
}

/** Describes the shards that are unavailable for this reason, if there are any. */
function shardProblem(why: "no majority" | "no leader", { nodes, shards }: Cluster): Problem[] {
  const ids = shards.filter((shard) => obstacle(shard, nodes) === why).map(({ id }) => `${id}`);
  if (ids.length === 0) {
    return [];
  }
  const all = ids.length === shards.length;
  const which = all ? "All shards" : `${ids.length === 1 ? "Shard" : "Shards"} ${listed(ids)}`;
  const have = ids.length === 1 && !all ? "has" : "have";
  return [
    why === "no majority"
      ? {
          id: why,
          what: `${which} ${have} too few reachable replicas for a quorum.`,
          todo: "Start the nodes that are down. No data is lost if their disks are intact.",
        }
      : {
          id: why,
          what: `${which} ${have} no leader.`,
          todo: "An election usually takes seconds. If this persists, check the nodes' logs.",
        },
  ];
}

/** Describes why the responding node is not serving, if no shard problem explains it. */
function nodeProblem({ ready, writable, node, notReadyReason }: StatusResponse): Problem[] {
  if (ready && writable) {
    return [];
  }
  const what = ready ? "is not accepting writes" : "is not serving requests";
  return [
    {
      id: "node",
      what: `${node} ${what}${notReadyReason && `: ${notReadyReason}`}.`,
      todo: "If this persists, check the node's disk and log.",
    },
  ];
}

export function judge(cluster: Cluster): Verdict {
  const { nodes, status } = cluster;
  const away = nodes.filter(isAway);
  const degraded = nodes.filter(isDegraded);
  const impairments = [
    ...away.map((node) => awayProblem(node, cluster)),
    ...degraded.map(degradedProblem),
    ...linkProblems(nodes),
  ];
  const noMajority = shardProblem("no majority", cluster);
  // A degraded node may not have applied recent changes, so its view of the shards is unreliable.
  if (noMajority.length === 0 && degraded.some(({ id }) => id === status.node)) {
    return {
      state: "weak",
      sentence: `${status.node}, which serves this console, is degraded.`,
      outlook: "Its view of the cluster may be outdated. Open the console of another node.",
      problems: impairments,
    };
  }

  const out = [...noMajority, ...shardProblem("no leader", cluster)];
  const broken = out.length > 0 ? out : nodeProblem(status);
  return {
    state: broken.length > 0 ? "broken" : impairments.length > 0 ? "weak" : "well",
    sentence: sentence(cluster, away),
    outlook: broken.length > 0 ? "" : outlook(cluster),
    problems: [...broken, ...impairments],
  };
}

/** Alarms that the verdict already covers, and detects sooner. */
export const COVERED_ALARMS = new Set(["no_leader", "at_risk", "degraded", "bad_link"]);

/** Formats an alarm as a problem with its remedy. */
export function alarmProblem(alarm: Alarm): Problem {
  const { name, text, remedy, nodes } = alarm;
  const todo = remedy.startsWith("kvstore")
    ? remedy
    : remedy.charAt(0).toUpperCase() + remedy.slice(1);
  return {
    id: `alarm ${name} ${text}`,
    what: `${listed(nodes)}: ${text}.`,
    todo: `${todo}.`,
    alarm,
  };
}

/** Adds the alarms that need immediate action. */
export function withAlarms(verdict: Verdict, alarms: readonly Alarm[]): Verdict {
  const urgent = alarms.filter(
    ({ name, severity }) => severity === "page" && !COVERED_ALARMS.has(name),
  );
  const problems = urgent.map(alarmProblem);
  if (problems[0] === undefined) {
    return verdict;
  }
  const isWell = verdict.state === "well";
  return {
    ...verdict,
    state: isWell ? "weak" : verdict.state,
    sentence: isWell ? problems[0].what : verdict.sentence,
    outlook: isWell ? "" : verdict.outlook,
    problems: [...verdict.problems, ...problems],
  };
}

/** Adds the nodes that are slower than their peers, each with a description of the evidence. */
export function withSlowNodes(verdict: Verdict, slow: ReadonlyMap<string, string>): Verdict {
  if (slow.size === 0) {
    return verdict;
  }
  const problems = [...slow].map(([node, todo]) => ({
    id: `slow ${node}`,
    what: `${node} is slow.`,
    todo,
    node,
  }));
  const which = `${listed([...slow.keys()])} ${slow.size === 1 ? "is" : "are"}`;
  const isWell = verdict.state === "well";
  return {
    ...verdict,
    state: isWell ? "weak" : verdict.state,
    sentence: isWell ? `All nodes are up, but ${which} slow.` : verdict.sentence,
    outlook: isWell ? "" : verdict.outlook,
    problems: [...verdict.problems, ...problems],
  };
}

function sentence({ nodes, shards, status }: Cluster, away: readonly Node[]): string {
  const out = shards.filter((shard) => obstacle(shard, nodes) !== "").length;
  if (out > 0) {
    const part = Math.ceil((100 * out) / shards.length);
    return out === shards.length
      ? "No document can be read or written."
      : `About ${part} % of the documents are unavailable.`;
  }
  if (!status.ready || !status.writable) {
    return `${status.node} ${status.ready ? "is not accepting writes" : "is not serving requests"}.`;
  }
  if (away.length > 0) {
    const names = listed(away.map(({ id }) => id));
    const are = away.length === 1 ? "is" : "are";
    return `All documents can be read and written, but ${names} ${are} down.`;
  }
  const degraded = nodes.filter(isDegraded).map(({ id }) => id);
  if (degraded.length > 0) {
    return `All nodes are up, but ${listed(degraded)} ${degraded.length === 1 ? "is" : "are"} degraded.`;
  }
  const links = badLinks(nodes).length;
  if (links > 0) {
    return `All nodes are up, but the network has ${several(links, "bad link")}.`;
  }
  const all = nodes.length === 1 ? "The node is" : `All ${several(nodes.length, "node")} are`;
  return `Healthy. ${all} up.`;
}
