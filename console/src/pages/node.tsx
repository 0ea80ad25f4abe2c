// Details of one node. Metrics are available only for the node that serves this page.

import { useEffect, useState } from "preact/hooks";

import type { Shard, StatusResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin, read } from "../api.js";
import { growth, PATH, type Sample, sampleOf, slowest } from "../figures.js";
import { useLoaded } from "../load.js";
import { Failure, NodeState, type PageProps, Shell, Table, Title } from "../parts.js";
import { address } from "../route.js";
import { bytes, count, span } from "../text.js";
import type { Cluster } from "../verdict.js";

const PAUSE_MS = 2_000;
/** Enough samples to cover the last ten seconds. */
const SAMPLES_MAX = 6;

export function NodePage({ route, view: { cluster } }: PageProps) {
  if (cluster === undefined) {
    return <Title text="Node" />;
  }
  const { nodes, status } = cluster;
  const id = route.field("id") || status.node;
  const node = nodes.find((node) => node.id === id);
  return (
    <>
      {nodes.length > 1 && (
        <nav class="tabs" aria-label="Nodes">
          {nodes.map((other) => (
            <a
              key={other.id}
              href={address("node", { id: other.id })}
              aria-current={other.id === id ? "page" : undefined}
            >
              {other.id}
            </a>
          ))}
        </nav>
      )}
      <Title text={`Node ${id}`} />
      {node === undefined ? (
        <p>The cluster has no node with this id.</p>
      ) : (
        <p>
          <NodeState node={node} /> {node.detail} at {node.address}
        </p>
      )}
      <Places id={id} cluster={cluster} />
      {id === status.node ? (
        <Inside status={status} />
      ) : (
        node && (
          <p>
            Open the console on {id} to see its disk, memory, latency and settings. This console is
            served by {status.node}.
          </p>
        )
      )}
      <Shell command="node list" />
    </>
  );
}

function Places({ id, cluster: { shards } }: { id: string; cluster: Cluster }) {
  const leads = shards.filter(({ leader }) => leader === id);
  const copies = shards.filter(({ leader, replicas }) => leader !== id && replicas.includes(id));
  return (
    <dl class="pairs">
      <dt>Leader of shards</dt>
      <dd>
        <ShardLinks shards={leads} />
      </dd>
      <dt>Follower of shards</dt>
      <dd>
        <ShardLinks shards={copies} />
      </dd>
    </dl>
  );
}

function ShardLinks({ shards }: { shards: readonly Shard[] }) {
  return shards.length === 0 ? (
    <>none</>
  ) : (
    <span class="numbers">
      {shards.map(({ id }) => (
        <a key={id} href={address("shards", { shard: `${id}` })}>
          {id}
        </a>
      ))}
    </span>
  );
}

function Inside({ status }: { status: StatusResponse }) {
  const disk = useLoaded(async (signal) => {
    const { details } = JSON.parse(await read("actuator/health/diskSpace", signal)) as {
      details?: { free?: number };
    };
    return details?.free;
  });
  return (
    <>
      <dl class="pairs">
        <dt>Uptime</dt>
        <dd>{span(status.uptimeSeconds)}</dd>
        <dt>Version</dt>
        <dd>{status.version}</dd>
        <dt>Storage engine</dt>
        <dd>{status.engine}</dd>
        <dt>On disk</dt>
        <dd>
          {bytes(status.diskBytes)}
          {disk.value !== undefined && `, ${bytes(disk.value)} free`}
        </dd>
        <dt>In memory</dt>
        <dd>{bytes(status.memoryBytes)}</dd>
      </dl>
      <Speed />
      <details>
        <summary>Storage engine statistics</summary>
        <dl class="pairs">
          {Object.entries(status.engineFigures)
            .sort(([left], [right]) => left.localeCompare(right))
            .map(([name, value]) => [
              <dt key={name}>{name.replaceAll("_", " ")}</dt>,
              <dd key={`${name}=`}>{count(value)}</dd>,
            ])}
        </dl>
      </details>
      <Settings />
    </>
  );
}

/** Keeps the samples of the last seconds, the oldest first. */
function useSamples(): readonly Sample[] {
  const [samples, setSamples] = useState<readonly Sample[]>([]);
  useEffect(() => {
    const stop = new AbortController();
    let timer: ReturnType<typeof setTimeout>;
    const take = async (): Promise<void> => {
      const text = document.hidden ? "" : await read(PATH, stop.signal).catch(() => "");
      if (text !== "") {
        setSamples((last) => [...last, sampleOf(text)].slice(-SAMPLES_MAX));
      }
      if (!stop.signal.aborted) {
        timer = setTimeout(take, PAUSE_MS);
      }
    };
    void take();
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, []);
  return samples;
}

function Speed() {
  const samples = useSamples();
  const [before, now] = [samples[0], samples.at(-1)];
  if (before === undefined || now === undefined) {
    return null;
  }
  const within = ((samples.length - 1) * PAUSE_MS) / 1000;
  const operations = [
    ...new Set(
      [...now.keys()].map((series) => /^kvstore_operations_total\{op="(\w+)"/.exec(series)?.[1]),
    ),
  ];
  const total = (op: string, outcome: string): string =>
    `kvstore_operations_total{op="${op}",outcome="${outcome}"}`;
  const time = (name: string, labels: string): string => {
    const seconds = slowest(name, labels, now, before);
    return seconds === undefined ? "-" : `${count(seconds * 1000)} ms`;
  };
  return (
    <section>
      <h2>Calls in the last ten seconds</h2>
      <Table
        label="Calls"
        heads={["Operation", "Calls/s", "p99 latency", "Failed", "Total since start"]}
      >
        {operations.map(
          (op) =>
            op !== undefined && (
              <tr key={op}>
                <th scope="row">{op.replaceAll("_", " ")}</th>
                <td>{within === 0 ? "-" : count(growth(total(op, "ok"), now, before) / within)}</td>
                <td>{time("kvstore_operation_duration_seconds", `op="${op}",`)}</td>
                <td>{count(growth(total(op, "error"), now, before))}</td>
                <td>{count(now.get(total(op, "ok")) ?? 0)}</td>
              </tr>
            ),
        )}
      </Table>
      <p>Write-ahead log sync latency (p99): {time("kvstore_wal_fsync_duration_seconds", "")}.</p>
    </section>
  );
}

function Settings() {
  const { value, failure } = useLoaded(
    async (signal) => (await admin.getConfig({}, { signal })).values,
  );
  return (
    <details>
      <summary>Settings</summary>
      {failure && <Failure error={failure} />}
      <Table label="Settings" heads={["Name", "Value", "Source"]}>
        {value?.map(({ key, value, origin }) => (
          <tr key={key}>
            <th scope="row">{key}</th>
            <td>{value}</td>
            <td>{origin}</td>
          </tr>
        ))}
      </Table>
    </details>
  );
}
