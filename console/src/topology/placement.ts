// Derives the cluster map from the lists of nodes and shards. Contains no UI code.

import type { Node, Shard } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { several } from "../text.js";
import { type Cluster, isAway, isDegraded, type Member, obstacle } from "../verdict.js";

export interface Replica {
  readonly shard: number;
  readonly node: string;
  readonly role: "leader" | "follower" | "learner";
  /** Independent of the role, because a leader can be outgoing too. */
  readonly move: "incoming" | "outgoing" | undefined;
  readonly down: boolean;
}

const byName = new Intl.Collator("en", { numeric: true }).compare;

/** Returns a shard's replicas, including one that a move has yet to create. */
export function replicasOf(shard: Shard, nodes: readonly Node[]): Replica[] {
  const { id, replicas, voters, change } = shard;
  // The node may still report a leader that is down or has lost its quorum.
  const leader = obstacle(shard, nodes) === "" ? shard.leader : "";
  return [...new Set(change?.to ? [...replicas, change.to] : replicas)].map((node) => ({
    shard: id,
    node,
    role: node === leader ? "leader" : voters.includes(node) ? "follower" : "learner",
    move: node === change?.to ? "incoming" : node === change?.from ? "outgoing" : undefined,
    down: nodes.some((other) => other.id === node && isAway(other)),
  }));
}

export function replicasByNode({ nodes, shards }: Cluster): Map<string, Replica[]> {
  const byNode = new Map<string, Replica[]>(nodes.map(({ id }) => [id, []]));
  for (const replica of shards.flatMap((shard) => replicasOf(shard, nodes))) {
    byNode.get(replica.node)?.push(replica);
  }
  return byNode;
}

/** Returns at most `max` replicas in shard order, preferring the selected shard and moves. */
export function mostRelevant(
  replicas: readonly Replica[],
  selected: number | undefined,
  max: number,
): Replica[] {
  const rank = ({ shard, move }: Replica) => (shard === selected ? 0 : move ? 1 : 2);
  return [...replicas]
    .sort((left, right) => rank(left) - rank(right))
    .slice(0, max)
    .sort((left, right) => left.shard - right.shard);
}

/** Summarizes a node's replicas: "10 replicas, 3 leaders". */
export function summaryOf(replicas: readonly Replica[]): string {
  const leaders = replicas.filter(({ role }) => role === "leader").length;
  return replicas.length === 0
    ? "No replicas"
    : `${several(replicas.length, "replica")}, ${several(leaders, "leader")}`;
}

export function sorted(nodes: readonly Node[]): Node[] {
  return nodes.toSorted((left, right) => byName(left.id, right.id));
}

/** Groups nodes by zone. The nodes without a zone come last, under an empty name. */
export function zonesOf(nodes: readonly Node[]): [string, Node[]][] {
  return [...new Set(nodes.map(({ zone }) => zone))]
    .sort((left, right) => Number(left === "") - Number(right === "") || byName(left, right))
    .map((name) => [name, sorted(nodes.filter(({ zone }) => zone === name))]);
}

/** True if a shard has to move, but its move has not started. */
export function isQueued({ change, target, voters }: Shard): boolean {
  const differs = target.length !== voters.length || target.some((id) => !voters.includes(id));
  return change === undefined && target.length > 0 && differs;
}

/** Returns the node to which leader balancing returns a shard's leadership. */
export function preferredLeader({ target, voters }: Shard): string | undefined {
  return target.find((id) => voters.includes(id));
}

export function canLead(node: Member): boolean {
  return !isAway(node) && !isDegraded(node) && !node.cordoned;
}

/** Returns the nodes that can take over a shard's leadership. */
export function leaderCandidates(shard: Shard, nodes: readonly Node[]): Node[] {
  return obstacle(shard, nodes) !== ""
    ? []
    : nodes.filter(
        (node) => shard.voters.includes(node.id) && node.id !== shard.leader && canLead(node),
      );
}

/** Returns the shard that a URL field names. An empty field does not mean shard 0. */
export function shardNamed(field: string, shards: readonly Shard[]): Shard | undefined {
  return shards.find(({ id }) => `${id}` === field);
}
