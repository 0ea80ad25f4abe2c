// The list of shards, with their leaders, replicas and sizes.

import { Crown, ShieldCheck } from "lucide";
import { useEffect, useRef, useState } from "preact/hooks";

import type { Shard } from "../../gen/kvstore/admin/v1/admin_pb.js";
import type { Count } from "../counts.js";
import { useCounts } from "../observed.js";
import { address, go } from "../route.js";
import { count, several } from "../text.js";
import { Button, Card, CliHint, Empty, Menu, NodeLink, PageHeader, Table } from "../ui/index.js";
import { CheckButton, CheckCard, StartCheck } from "./check.js";
import { Legend, ShardReplicas } from "./chips.js";
import { MoveLeader } from "./leader.js";
import { Moves } from "./moves.js";
import { type ClusterProps, clusterPage, ShardState, sizeOf, UnknownShard } from "./parts.js";
import { leaderCandidates, replicasOf, shardNamed, sorted } from "./placement.js";
import { Cancellation, Recommendation, ReshardButton, ReshardingCard } from "./resharding.js";

const PAGE_ROWS = 32;

export const ShardsPage = clusterPage("Shards", Shards);

function Shards(props: ClusterProps) {
  const { route, cluster, session } = props;
  const counts = useCounts(cluster.shards);
  const node = route.field("node");
  const shards = cluster.shards.filter(({ replicas }) => node === "" || replicas.includes(node));
  const selected = shardNamed(route.field("shard"), shards);
  const wanted = selected ? shards.indexOf(selected) : Number(route.field("from")) || 0;
  const page = Math.floor(Math.max(0, Math.min(wanted, shards.length - 1)) / PAGE_ROWS);
  const pages = Math.ceil(shards.length / PAGE_ROWS);
  const link = (to: number) => route.with({ shard: "", from: `${to * PAGE_ROWS || ""}` });
  return (
    <>
      <PageHeader
        title="Shards"
        description={`The keys are stored in ${several(cluster.shards.length, "shard")}.`}
        actions={
          <>
            <ReshardButton {...props} />
            <CheckButton {...props} />
          </>
        }
      />
      <UnknownShard {...props} />
      <Cancellation {...props} />
      <Recommendation {...props} />
      <ReshardingCard {...props} />
      <CheckCard {...props} />
      <Moves shards={cluster.shards} />
      <div class="row map-toolbar">
        <Legend />
        {cluster.nodes.length > 1 && (
          <select
            aria-label="Node"
            value={node}
            onChange={(event) => go(address("shards", { node: event.currentTarget.value }))}
          >
            <option value="">On all nodes</option>
            {sorted(cluster.nodes).map(({ id }) => (
              <option key={id} value={id}>
                On {id}
              </option>
            ))}
          </select>
        )}
      </div>
      {shards.length === 0 ? (
        <Card>
          <Empty title={node ? `${node} has no replicas` : "No shards yet"} />
        </Card>
      ) : (
        <Table
          label="Shards"
          heads={[
            "Shard",
            "State",
            "Leader",
            "Replicas",
            { label: "Keys", numeric: true },
            { label: "Size", numeric: true },
            session.admin && { label: "Actions", hidden: true },
          ]}
        >
          {shards.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS).map((shard) => (
            <ShardRow
              key={shard.id}
              {...props}
              shard={shard}
              counted={counts[shard.id]}
              selected={shard === selected}
            />
          ))}
        </Table>
      )}
      {pages > 1 && (
        <div class="row">
          <Button disabled={page === 0} href={link(page - 1)}>
            Previous
          </Button>
          <Button disabled={page === pages - 1} href={link(page + 1)}>
            Next
          </Button>
          <small>
            Page {page + 1} of {count(pages)}
          </small>
        </div>
      )}
      <CliHint command="shard list" />
    </>
  );
}

interface RowProps extends ClusterProps {
  readonly shard: Shard;
  readonly counted: Count | undefined;
  readonly selected: boolean;
}

function ShardRow({ shard, counted, selected, ...props }: RowProps) {
  const { nodes } = props.cluster;
  const [dialog, setDialog] = useState<"leader" | "check">();
  const row = useRef<HTMLTableRowElement>(null);
  useEffect(() => {
    if (selected) {
      row.current?.scrollIntoView({ block: "nearest" });
    }
  }, [selected]);
  const replicas = replicasOf(shard, nodes);
  const leader = replicas.find(({ role }) => role === "leader");
  const size = sizeOf(shard, nodes, counted);
  const close = (): void => setDialog(undefined);
  return (
    <tr ref={row} aria-current={selected || undefined}>
      <th scope="row">
        <a href={address("cluster", { shard: `${shard.id}` })}>Shard #{shard.id}</a>
      </th>
      <td>
        <ShardState shard={shard} nodes={nodes} />
      </td>
      <td class="truncate">{leader ? <NodeLink id={leader.node} /> : "None"}</td>
      <td class="wrap shard-replicas">
        <ShardReplicas replicas={replicas} />
      </td>
      <td class="num">{size.keys}</td>
      <td class="num">{size.bytes}</td>
      {props.session.admin && (
        <td class="num">
          <Menu
            small
            variant="ghost"
            label={`Actions for shard #${shard.id}`}
            items={[
              leaderCandidates(shard, nodes).length > 0 && {
                label: "Move leader",
                icon: Crown,
                onSelect: () => setDialog("leader"),
              },
              { label: "Check shard", icon: ShieldCheck, onSelect: () => setDialog("check") },
            ]}
          />
          {dialog === "leader" && <MoveLeader {...props} shard={shard} onClose={close} />}
          {dialog === "check" && <StartCheck {...props} shard={shard.id} onClose={close} />}
        </td>
      )}
    </tr>
  );
}
