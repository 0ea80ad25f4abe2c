// What the cluster map, the shard list and the node page share.

import "./topology.css";

import type { FunctionComponent } from "preact";

import type { Node, Shard } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { about, type Count } from "../counts.js";
import { bytes, count } from "../text.js";
import {
  Badge,
  Failure,
  Loading,
  Notice,
  PageHeader,
  type PageProps,
  type Tone,
} from "../ui/index.js";
import { type Cluster, obstacle } from "../verdict.js";
import { isQueued, replicasOf, shardNamed } from "./placement.js";

export const CALL = { timeoutMs: 15_000 };

export type ClusterProps = PageProps & { readonly cluster: Cluster };

/** Returns a page that renders `Content` once the cluster's state is known. */
export function clusterPage(title: string, Content: FunctionComponent<ClusterProps>) {
  return (props: PageProps) => {
    const { cluster, failure, again } = props.view;
    if (cluster?.nodes.length) {
      return <Content {...props} cluster={cluster} />;
    }
    return (
      <>
        <PageHeader title={title} />
        <Failure error={failure} retry={again} />
        {cluster && <Notice>This node has not joined its cluster yet.</Notice>}
        {!cluster && !failure && <Loading />}
      </>
    );
  };
}

function stateOf(shard: Shard, nodes: readonly Node[]): [Tone, string] {
  const problem = obstacle(shard, nodes);
  if (problem !== "") {
    return ["bad", problem === "no leader" ? problem : "no quorum"];
  }
  if (replicasOf(shard, nodes).some(({ down }) => down)) {
    return ["warn", "replica down"];
  }
  if (shard.change) {
    return ["info", shard.change.step === "splitting" ? "resharding" : "moving"];
  }
  return isQueued(shard) ? ["neutral", "move queued"] : ["good", "healthy"];
}

export function ShardState({ shard, nodes }: { shard: Shard; nodes: readonly Node[] }) {
  const [tone, text] = stateOf(shard, nodes);
  return (
    <Badge dot tone={tone}>
      {text}
    </Badge>
  );
}

/** Formats a shard's size. The API reports 0 if no replica responded, which must not read as empty. */
export function sizeOf(shard: Shard, nodes: readonly Node[], counted: Count = shard) {
  if (counted.keys === 0 && !counted.exact && obstacle(shard, nodes) !== "") {
    return { keys: "unavailable", bytes: "unavailable" };
  }
  return {
    keys: about(counted) + count(counted.keys),
    bytes: about(counted) + bytes(counted.bytes),
  };
}

export function UnknownShard({ route, cluster }: ClusterProps) {
  const field = route.field("shard");
  return field === "" || shardNamed(field, cluster.shards) ? null : (
    <Notice tone="warn">The cluster has no shard #{field}.</Notice>
  );
}
