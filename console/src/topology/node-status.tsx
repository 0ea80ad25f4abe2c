// The alarms, headline metrics and membership on a node's page.

import type {
  InspectNodeResponse,
  Node,
  StatusResponse,
} from "../../gen/kvstore/admin/v1/admin_pb.js";
import { formatted } from "../metrics/units.js";
import { AlarmLink } from "../overview/alarm-link.js";
import { address, go } from "../route.js";
import type { Session } from "../session.js";
import { bytes, span } from "../text.js";
import { Button, Card, Notice, Stat } from "../ui/index.js";
import { alarmProblem, type Cluster } from "../verdict.js";
import { Legend, NodeReplicas } from "./chips.js";
import { replicasByNode, summaryOf } from "./placement.js";

export function Alarms({
  status: { node, alarms, damage, ready, notReadyReason },
  session,
}: {
  status: StatusResponse;
  session: Session;
}) {
  return (
    <>
      {!ready && (
        <Notice tone="bad">
          {node} is not serving requests: {notReadyReason}
        </Notice>
      )}
      {alarms.map((alarm, index) => {
        const { what, todo } = alarmProblem({ ...alarm, nodes: [node] });
        return (
          <Notice key={index} tone={alarm.severity === "page" ? "bad" : "warn"}>
            <p>
              <strong>{what}</strong> <code>{alarm.name}</code>
            </p>
            <p>
              {todo} <AlarmLink alarm={{ ...alarm, nodes: [] }} session={session} />
            </p>
          </Notice>
        );
      })}
      {damage.length > 0 && (
        <Notice tone="warn">
          <strong>Corrupt files</strong>
          {damage.map((text) => (
            <p key={text}>{text}</p>
          ))}
        </Notice>
      )}
    </>
  );
}

export function NodeStats({
  details: { figures, processMemoryBytes },
  status,
}: {
  details: InspectNodeResponse;
  status: StatusResponse;
}) {
  const sync = figures?.syncP99Seconds;
  return (
    <div class="stats">
      <Stat
        label="Requests/s"
        value={formatted(figures?.calls, "rate")}
        hint={`${formatted(figures?.errors, "rate")} errors/s`}
      />
      <Stat
        label="p99 latency"
        value={formatted(figures?.p99Seconds, "seconds")}
        hint={sync !== undefined && `Log sync: ${formatted(sync, "seconds")}`}
      />
      <Stat
        label="Data on disk"
        value={bytes(status.diskBytes)}
        hint={
          figures?.diskTotalBytes
            ? `${bytes(figures.diskFreeBytes)} free of ${bytes(figures.diskTotalBytes)} usable`
            : ""
        }
      />
      <Stat
        label="Memory"
        value={formatted(processMemoryBytes, "bytes")}
        hint={`Data and caches: ${bytes(status.memoryBytes)}`}
      />
    </div>
  );
}

interface MembershipProps {
  readonly node: Node;
  readonly cluster: Cluster;
  readonly status: StatusResponse | undefined;
}

/** Shows what the cluster knows about a node, even while the node is down. */
export function Membership({ node, cluster, status }: MembershipProps) {
  const replicas = replicasByNode(cluster).get(node.id) ?? [];
  const facts = {
    ...(status && {
      Serves: !status.ready
        ? "No requests"
        : status.writable
          ? "Reads and writes"
          : "Reads; writes may fail",
      Alarms: status.alarms.length || "None",
      Uptime: span(status.uptimeSeconds),
    }),
    Release: status?.version || node.release || "Not reported",
    Address: node.address,
    Zone: node.zone || "None",
    ...(cluster.nodes.length > 1 && {
      Weight: node.weight,
      "Meta group": node.metaVoter ? "Voter" : "Not a voter",
    }),
  };
  return (
    <div class="grid">
      <Card title="Details">
        <dl class="pairs">
          {Object.entries(facts).map(([name, value]) => [
            <dt key={name}>{name}</dt>,
            <dd key={`${name}=`}>{value}</dd>,
          ])}
        </dl>
      </Card>
      <Card
        class="node-shards"
        title="Shard replicas"
        description={summaryOf(replicas)}
        actions={
          <Button small href={address("shards", { node: node.id })}>
            Show sizes
          </Button>
        }
      >
        <NodeReplicas
          node={node.id}
          replicas={replicas}
          onSelect={(shard) => go(address("cluster", { shard: `${shard}` }))}
        />
        <Legend />
      </Card>
    </div>
  );
}
