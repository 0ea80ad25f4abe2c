// The cluster map: nodes by zone, with their shard replicas and network links.

import { Crown, MapPin, X } from "lucide";
import { useMemo, useState } from "preact/hooks";

import type { Shard } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { useCounts, useObserved } from "../observed.js";
import { go } from "../route.js";
import { several } from "../text.js";
import { Button, CliHint, Icon, PageHeader } from "../ui/index.js";
import { CheckButton, CheckCard } from "./check.js";
import { Legend, ShardReplicas } from "./chips.js";
import { MoveLeader } from "./leader.js";
import { LeaderZoneBadge, LeaderZonesButton } from "./leader-zones.js";
import { Links } from "./links.js";
import { Moves } from "./moves.js";
import { NodeCard } from "./node-card.js";
import { type ClusterProps, clusterPage, ShardState, sizeOf, UnknownShard } from "./parts.js";
import { leaderCandidates, replicasByNode, replicasOf, shardNamed, zonesOf } from "./placement.js";
import { ReshardingCard } from "./resharding.js";
import { SplitCountdown } from "./split.js";

export const ClusterPage = clusterPage("Cluster map", ClusterMap);

function ClusterMap(props: ClusterProps) {
  const { route, cluster } = props;
  const { nodes, shards, settings } = cluster;
  const observed = useObserved();
  const replicas = useMemo(() => replicasByNode(cluster), [cluster]);
  const zones = zonesOf(nodes);
  const hasZones = nodes.some(({ zone }) => zone !== "");
  const selected = shardNamed(route.field("shard"), shards);
  const toggle = (shard: number): void =>
    go(route.with({ shard: shard === selected?.id ? "" : `${shard}` }), true);
  const facts = [
    nodes.length === 1 ? "A standalone node" : several(nodes.length, "node"),
    several(shards.length, "shard"),
    nodes.length > 1 && settings && `replication factor ${settings.replicationFactor}`,
  ];
  return (
    <>
      <PageHeader
        title="Cluster map"
        description={facts.filter(Boolean).join(", ")}
        actions={
          <>
            <LeaderZonesButton {...props} />
            <CheckButton {...props} />
          </>
        }
      />
      <UnknownShard {...props} />
      <SplitCountdown {...props} />
      <ReshardingCard {...props} />
      <CheckCard {...props} />
      <div class="row map-toolbar">
        <Legend />
        <small>Select a shard number to highlight its replicas.</small>
      </div>
      <div class={selected ? "zones has-selection" : "zones"}>
        {zones.map(([zone, members]) => (
          <section key={zone} class={hasZones ? "zone" : undefined}>
            <h2 class={hasZones ? undefined : "sr-only"}>
              <Icon icon={MapPin} size={14} /> {zone || (hasZones ? "No zone" : "Nodes")}{" "}
              <LeaderZoneBadge {...props} zone={zone} />
            </h2>
            <div class="zone-nodes">
              {members.map((node) => (
                <NodeCard
                  key={node.id}
                  {...props}
                  node={node}
                  observed={observed}
                  replicas={replicas.get(node.id) ?? []}
                  selected={selected?.id}
                  onSelect={toggle}
                />
              ))}
            </div>
          </section>
        ))}
      </div>
      {selected && <Selection {...props} shard={selected} onClear={() => toggle(selected.id)} />}
      <Moves shards={shards} />
      <Links nodes={nodes} />
      {nodes.length === 1 && (
        <p class="muted small">
          The data is not replicated. To add a node, start it with{" "}
          <code>--join {nodes[0]?.address}</code>.
        </p>
      )}
      <CliHint command="node list" />
    </>
  );
}

function Selection({ shard, onClear, ...props }: ClusterProps & { shard: Shard; onClear(): void }) {
  const { nodes, shards } = props.cluster;
  const size = sizeOf(shard, nodes, useCounts(shards)[shard.id]);
  const [moving, setMoving] = useState(false);
  const clear = (): void => {
    // The focused button is about to disappear.
    document.querySelector<HTMLElement>(".replica[aria-pressed=true]")?.focus();
    onClear();
  };
  return (
    <section class="card row shard-selection" aria-label="Selected shard">
      <div class="heading">
        <div class="row">
          <h2>Shard #{shard.id}</h2>
          <ShardState shard={shard} nodes={nodes} />
          <ShardReplicas replicas={replicasOf(shard, nodes)} />
        </div>
        <small>
          Keys: {size.keys} · Size: {size.bytes}
        </small>
      </div>
      {props.session.admin && shard.voters.length > 1 && (
        <Button
          icon={Crown}
          disabled={leaderCandidates(shard, nodes).length === 0}
          onClick={() => setMoving(true)}
        >
          Move leader
        </Button>
      )}
      <CheckButton {...props} shard={shard.id} />
      <Button variant="ghost" icon={X} label="Clear the selection" onClick={clear} />
      {moving && (
        <MoveLeader key={shard.id} {...props} shard={shard} onClose={() => setMoving(false)} />
      )}
    </section>
  );
}
