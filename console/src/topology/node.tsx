// The page of one node. The node that serves the console fetches the details from its peer.

import { ServerOff } from "lucide";

import type { Node } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin, type KvError } from "../api.js";
import { usePolled } from "../load.js";
import { NodeCharts } from "../metrics/charts.js";
import { address, go } from "../route.js";
import {
  Badge,
  Button,
  Card,
  CliHint,
  Empty,
  Loading,
  NodeState,
  Notice,
  PageHeader,
  Tabs,
} from "../ui/index.js";
import { isAway } from "../verdict.js";
import { CordonButton } from "./cordon.js";
import { DrainButton } from "./drain.js";
import { detailOf } from "./node-card.js";
import { Alarms, Membership, NodeStats } from "./node-status.js";
import { EngineStatistics, Operations, Settings, SlowCalls } from "./node-tables.js";
import { CALL, type ClusterProps, clusterPage } from "./parts.js";
import { sorted } from "./placement.js";

const POLL_MS = 3_000;

const TABS = [
  { id: "", label: "Status", adminOnly: false },
  { id: "engine", label: "Storage engine", adminOnly: false },
  { id: "slow", label: "Slowest calls", adminOnly: true },
  { id: "settings", label: "Settings", adminOnly: true },
];

export const NodePage = clusterPage("Node", (props) => {
  const { route, cluster } = props;
  const id = route.field("id") || cluster.status.node;
  const node = cluster.nodes.find((node) => node.id === id);
  if (node === undefined) {
    return (
      <>
        <PageHeader title={`Node ${id}`} />
        <Card>
          <Empty
            icon={ServerOff}
            title="The cluster has no node with this id"
            actions={<Button href={address("cluster")}>Show all nodes</Button>}
          />
        </Card>
      </>
    );
  }
  return (
    <>
      <PageHeader
        title={`Node ${id}`}
        description={detailOf(node)}
        actions={
          cluster.nodes.length > 1 && (
            <>
              <select
                aria-label="Node"
                value={id}
                onChange={(event) => go(route.with({ id: event.currentTarget.value }))}
              >
                {sorted(cluster.nodes).map(({ id, state }) => (
                  <option key={id} value={id}>
                    Node {state === "up" ? id : `${id} (${state})`}
                  </option>
                ))}
              </select>
              <CordonButton key={`cordon ${id}`} {...props} node={node} />
              <DrainButton key={id} {...props} node={node} />
            </>
          )
        }
      >
        <NodeState node={node} />
        {cluster.nodes.length > 1 && id === cluster.status.node && (
          <Badge>serves this console</Badge>
        )}
      </PageHeader>
      <NodeDetails key={id} {...props} node={node} />
      <CliHint command="node list" />
    </>
  );
});

function whyMissing(node: Node, failure: KvError | undefined): string {
  return isAway(node)
    ? `${node.id} is down. Its metrics, alarms and settings return when it responds again.`
    : (failure?.message ?? "");
}

function NodeDetails({ node, route, cluster, session }: ClusterProps & { node: Node }) {
  const { id } = node;
  const down = isAway(node);
  const { value, failure } = usePolled(
    async (signal) => (down ? undefined : admin.inspectNode({ id }, { ...CALL, signal })),
    POLL_MS,
    [down],
  );
  const missing = whyMissing(node, failure);
  // A node that is not serving rejects InspectNode, but still reports its own status.
  const status = id === cluster.status.node ? cluster.status : value?.status;
  const tabs = TABS.filter(({ adminOnly }) => session.admin || !adminOnly);
  const tab = tabs.find(({ id }) => id === route.field("tab"))?.id ?? "";
  const membership = <Membership node={node} cluster={cluster} status={status} />;
  const notices = (
    <>
      {missing && (
        <Notice tone="warn">
          <strong>Details are {value ? "out of date" : "unavailable"}:</strong> {missing}
        </Notice>
      )}
      {status && <Alarms status={status} session={session} />}
    </>
  );
  if (!value || !status) {
    return (
      <>
        {notices}
        {missing ? membership : <Loading />}
      </>
    );
  }
  return (
    <>
      {notices}
      <NodeStats details={value} status={status} />
      <Tabs
        label="Node details"
        current={tab}
        tabs={tabs.map((other) => ({
          ...other,
          href: route.with({ id, tab: other.id, search: "" }),
        }))}
      />
      {tab === "" && (
        <>
          {membership}
          <Operations operations={value.operations} />
          <NodeCharts node={id} />
        </>
      )}
      {tab === "engine" && <EngineStatistics status={status} />}
      {tab === "slow" && <SlowCalls node={id} />}
      {tab === "settings" && <Settings node={id} route={route} />}
    </>
  );
}
