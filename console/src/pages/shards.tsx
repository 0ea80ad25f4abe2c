// Shard placement: leaders, replicas and moves in progress.

import { useEffect, useRef } from "preact/hooks";

import type { Node, Shard } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { about, type Count } from "../counts.js";
import { useCounts } from "../observed.js";
import { Moves, NodeLink, type PageProps, Shell, Table, Title } from "../parts.js";
import { address } from "../route.js";
import { bytes, count } from "../text.js";
import { isAway, obstacle } from "../verdict.js";

const ROWS_MAX = 128;

export function Shards({ route, view: { cluster } }: PageProps) {
  const counts = useCounts(cluster?.shards ?? []);
  if (cluster === undefined) {
    return <Title text="Shards" />;
  }
  const { shards, nodes } = cluster;
  const chosen = route.field("shard") === "" ? -1 : Number(route.field("shard"));
  const from = Number(route.field("from")) || Math.max(0, Math.floor(chosen / ROWS_MAX) * ROWS_MAX);
  return (
    <>
      <Title text="Shards" />
      <p>
        Each document is in one shard. Each shard has one leader, and its other replicas are
        followers.
      </p>
      <Moves shards={shards} />
      <Table
        label="Shards"
        heads={[
          "Shard",
          "Leader",
          ...nodes.map((node) => (
            <>
              {node.id} {isAway(node) && <span class="state bad">down</span>}
            </>
          )),
          "Documents",
          "Size",
        ]}
      >
        {shards.slice(from, from + ROWS_MAX).map((shard) => (
          <Line
            key={shard.id}
            shard={shard}
            nodes={nodes}
            counted={counts[shard.id] ?? shard}
            chosen={shard.id === chosen}
          />
        ))}
      </Table>
      <p class="actions">
        {from > 0 && <a href={address("shards")}>First page</a>}
        {from + ROWS_MAX < shards.length && (
          <a href={address("shards", { from: `${from + ROWS_MAX}` })}>Next page</a>
        )}
      </p>
      <Shell command="shard list" />
    </>
  );
}

interface LineProps {
  readonly shard: Shard;
  readonly nodes: readonly Node[];
  readonly counted: Count;
  readonly chosen: boolean;
}

function Line({ shard, nodes, counted, chosen }: LineProps) {
  const row = useRef<HTMLTableRowElement>(null);
  useEffect(() => {
    if (chosen) {
      row.current?.scrollIntoView({ block: "center" });
    }
  }, [chosen]);
  return (
    <tr ref={row} aria-current={chosen ? "true" : undefined}>
      <th scope="row">{shard.id}</th>
      <td>
        {obstacle(shard, nodes) !== "" ? (
          <span class="state bad">{obstacle(shard, nodes)}</span>
        ) : (
          <NodeLink id={shard.leader} />
        )}
      </td>
      {nodes.map(({ id }) => (
        <td key={id} class={id === shard.leader ? "leads" : "copy"}>
          {role(shard, id)}
        </td>
      ))}
      <td>{about(counted) + count(counted.keys)}</td>
      <td>{about(counted) + bytes(counted.bytes)}</td>
    </tr>
  );
}

function role({ leader, replicas, learners, change }: Shard, id: string): string {
  if (id === leader) {
    return "leader";
  }
  if (change?.to === id) {
    return `${change.step} ${count(100 * change.progress)} %`;
  }
  if (learners.includes(id)) {
    return "copying";
  }
  return replicas.includes(id) ? "follower" : "";
}
