// The overview page, which shows cluster health.

import type { Alarm, NodeFigures } from "../../gen/kvstore/admin/v1/admin_pb.js";
import type { Since, View } from "../cluster.js";
import { about, totalOf } from "../counts.js";
import { useCounts, useObserved } from "../observed.js";
import { Moves, NodeLink, NodeState, type PageProps, Shell, Table, Title } from "../parts.js";
import { bytes, clock, count, duration, several } from "../text.js";
import { alarmProblem, type Cluster, type Verdict, withAlarms } from "../verdict.js";

const MARKS = { well: "✓", weak: "!", broken: "✕" } as const;

export function Overview({ view: { cluster, verdict, since, failure, heard } }: PageProps) {
  const observed = useObserved();
  if (cluster === undefined || verdict === undefined) {
    return <Title text="Loading…" />;
  }
  return (
    <>
      {failure ? (
        <Title text={`The cluster at ${clock(heard)}`} />
      ) : (
        <Card verdict={withAlarms(verdict, observed?.alarms ?? [])} since={since} />
      )}
      <Figures cluster={cluster} />
      <Nodes cluster={cluster} figures={observed?.nodes ?? []} />
      <Hints alarms={observed?.alarms ?? []} />
      <Moves shards={cluster.shards} />
      <Shell command="node list" />
    </>
  );
}

function Card({ verdict, since }: { verdict: Verdict; since: View["since"] }) {
  const { state, sentence, outlook, problems } = verdict;
  return (
    <section class={`verdict ${state}`}>
      <span class="mark" aria-hidden="true">
        {MARKS[state]}
      </span>
      <div>
        <Title text={sentence} />
        <p>{outlook}</p>
        {problems.length > 0 && (
          <ul>
            {problems.map(({ id, what, todo }) => (
              <li key={id}>
                <strong>{what}</strong> <Begun since={since.get(id)} />
                <br />
                {todo}
              </li>
            ))}
          </ul>
        )}
      </div>
    </section>
  );
}

/** Alarms that are warnings and need no immediate action. */
function Hints({ alarms }: { alarms: readonly Alarm[] }) {
  const hints = alarms.filter(({ severity }) => severity !== "page").map(alarmProblem);
  return hints.length === 0 ? null : (
    <section>
      <h2>Warnings</h2>
      <ul>
        {hints.map(({ id, what, todo }) => (
          <li key={id}>
            <strong>{what}</strong> {todo}
          </li>
        ))}
      </ul>
    </section>
  );
}

function Begun({ since }: { since: Since | undefined }) {
  return <>{since && `Since ${since.before ? "before " : ""}${clock(since.at)}.`}</>;
}

function Figures({ cluster: { nodes, shards } }: { cluster: Cluster }) {
  const total = totalOf(useCounts(shards));
  return (
    <dl class="figures">
      <div>
        <dt>Documents</dt>
        <dd>{about(total) + count(total.keys)}</dd>
      </div>
      <div>
        <dt>Data</dt>
        <dd>{about(total) + bytes(total.bytes)}</dd>
      </div>
      <div>
        <dt>Nodes</dt>
        <dd>{nodes.length}</dd>
      </div>
      <div>
        <dt>Shards</dt>
        <dd>{shards.length}</dd>
      </div>
    </dl>
  );
}

interface NodesProps {
  readonly cluster: Cluster;
  /** The metrics of the nodes that responded. */
  readonly figures: readonly NodeFigures[];
}

function Nodes({ cluster: { nodes }, figures }: NodesProps) {
  const zones = new Set(nodes.map(({ zone }) => zone));
  return (
    <section>
      <h2>Nodes</h2>
      <Table
        label="Nodes"
        heads={[
          "Node",
          "State",
          "Leader of",
          "Replica of",
          "Calls/s",
          "p99 latency",
          "Disk free",
          ...(zones.size > 1 ? ["Zone"] : []),
          "Address",
        ]}
      >
        {nodes.map((node) => (
          <tr key={node.id}>
            <th scope="row">
              <NodeLink id={node.id} />
            </th>
            <td>
              <NodeState node={node} /> {node.detail && <small>{node.detail}</small>}
            </td>
            <td>{several(node.leaders, "shard")}</td>
            <td>{several(node.replicas, "shard")}</td>
            <Now figures={figures.find(({ id }) => id === node.id)} />
            {zones.size > 1 && <td>{node.zone}</td>}
            <td>{node.address}</td>
          </tr>
        ))}
      </Table>
    </section>
  );
}

/** A node's current metrics, as three table cells. */
function Now({ figures }: { figures: NodeFigures | undefined }) {
  const { calls, p99Seconds, diskFreeBytes, diskTotalBytes } = figures ?? {};
  return (
    <>
      <td>{calls === undefined ? "" : count(calls)}</td>
      <td>{p99Seconds === undefined ? "" : duration(p99Seconds)}</td>
      <td>{diskTotalBytes ? bytes(diskFreeBytes ?? 0) : ""}</td>
    </>
  );
}
