// A node on the cluster map.

import { TriangleAlert } from "lucide";

import type { Node, NodeFigures, ObserveResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { formatted } from "../metrics/units.js";
import { bytes, several } from "../text.js";
import { Badge, Meter, NodeLink, NodeState } from "../ui/index.js";
import { isAway, type Member } from "../verdict.js";
import { NodeReplicas } from "./chips.js";
import { CordonButton } from "./cordon.js";
import { DrainButton } from "./drain.js";
import type { ClusterProps } from "./parts.js";
import { type Replica, summaryOf } from "./placement.js";

/** The share of the disk above which its bar is highlighted. */
const DISK_HIGH = 0.85;

interface NodeCardProps extends ClusterProps {
  readonly node: Member;
  readonly observed: ObserveResponse | undefined;
  readonly replicas: readonly Replica[];
  readonly selected: number | undefined;
  onSelect(shard: number): void;
}

/** Explains a node's state in a sentence, or returns an empty string for a healthy node. */
export function detailOf({ state, replicas, detail }: Node): string {
  if (state === "draining") {
    return replicas === 0
      ? "Drained. All replicas have moved."
      : `${several(replicas, "replica")} left to move.`;
  }
  return detail && `${state === "down" ? "Not responding; " : ""}${detail}`;
}

export function NodeCard({ observed, replicas, selected, onSelect, ...props }: NodeCardProps) {
  const { node } = props;
  const alarms = observed?.alarms.filter(({ nodes }) => nodes.includes(node.id)) ?? [];
  const silent = observed?.silent.find(({ id }) => id === node.id);
  const down = isAway(node);
  return (
    <article
      class={down ? "card node-card node-card-down" : "card node-card"}
      aria-label={`Node ${node.id}`}
    >
      <div class="row">
        <h3>
          <NodeLink id={node.id} />
        </h3>
        <NodeState node={node} />
        {alarms.length > 0 && (
          <Badge
            icon={TriangleAlert}
            tone={alarms.some(({ severity }) => severity === "page") ? "bad" : "warn"}
            title={alarms.map(({ text }) => text).join("\n")}
          >
            {several(alarms.length, "alarm")}
          </Badge>
        )}
        <CordonButton {...props} small />
        <DrainButton {...props} small />
      </div>
      {detailOf(node) && <p class={down ? "small bad" : "small warn"}>{detailOf(node)}</p>}
      {!down && silent && <small>No metrics: {silent.reason}</small>}
      {!down && !silent && <Load metrics={observed?.nodes.find(({ id }) => id === node.id)} />}
      <small>{summaryOf(replicas)}</small>
      {node.noReplicaReason && <small>No replicas, because {node.noReplicaReason}</small>}
      <NodeReplicas node={node.id} replicas={replicas} selected={selected} onSelect={onSelect} />
    </article>
  );
}

function Load({ metrics }: { metrics: NodeFigures | undefined }) {
  const { diskTotalBytes: total = 0, diskFreeBytes: free = 0 } = metrics ?? {};
  const used = 1 - free / total;
  return (
    <dl class="node-load">
      <dt>Requests/s</dt>
      <dd>{formatted(metrics?.calls, "rate")}</dd>
      <dt>p99</dt>
      <dd>{formatted(metrics?.p99Seconds, "seconds")}</dd>
      <dt>Disk used</dt>
      {total > 0 ? (
        <dd class="labelled-meter" title={`${bytes(total - free)} used, ${bytes(free)} free`}>
          {Math.ceil((100 * (total - free)) / total)} %
          <Meter label="Disk used" value={used} tone={used > DISK_HIGH ? "warn" : undefined} />
        </dd>
      ) : (
        <dd>–</dd>
      )}
    </dl>
  );
}
