// The dry run of a resharding: its effects, the predicted shard sizes and the disk needs.

import { useState } from "preact/hooks";

import type { KeyGroupRule, PredictSplitResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { maintenance } from "../api.js";
import { useAction } from "../load.js";
import { bytes, count } from "../text.js";
import { Badge, Button, Failure, Meter, Notice, Table } from "../ui/index.js";

const PREDICT_TIMEOUT_MS = 120_000;

export const sentence = (clause: string): string =>
  `${clause.charAt(0).toUpperCase()}${clause.slice(1)}.`;

export function Effects({ effects }: { effects: readonly string[] }) {
  return effects.length === 0 ? null : (
    <ul class="split-effects">
      {effects.map((effect) => (
        <li key={effect}>{sentence(effect)}</li>
      ))}
    </ul>
  );
}

/** Predicts only on request, because the nodes scan the keys. 0 selects the default count. */
export function usePrediction(shards: number, keyGroups?: KeyGroupRule) {
  const [last, setLast] = useState<{ shards: number; prediction?: PredictSplitResponse }>();
  const { run, busy, failure } = useAction(async () => {
    setLast({ shards });
    const layout = { ...(shards > 0 && { shards }), ...(keyGroups && { keyGroups }) };
    const prediction = await maintenance.predictSplit(layout, { timeoutMs: PREDICT_TIMEOUT_MS });
    setLast({ shards, prediction });
  });

  // The outcome for another count would mislead.
  const outcome = last?.shards === shards ? { failure, prediction: last.prediction } : {};
  return { run, busy, ...outcome };
}

type PredictionProps = ReturnType<typeof usePrediction> & { label: string };

export function Prediction({ label, run, busy, failure, prediction }: PredictionProps) {
  return (
    <>
      <div class="row">
        <Button busy={busy} onClick={run}>
          {label}
        </Button>
        <small>Scans the stored keys.</small>
      </div>
      <Failure error={failure} />
      {prediction?.obstacle && <Notice tone="bad">{sentence(prediction.obstacle)}</Notice>}
      {prediction && prediction.disks.length > 0 && <DiskNeeds prediction={prediction} />}
      {prediction?.warning && <Notice tone="warn">{sentence(prediction.warning)}</Notice>}
      {prediction?.exact === false && (
        <small>These are estimates, because the cluster has too many keys to read them all.</small>
      )}
      {prediction && <ShardSizes prediction={prediction} />}
    </>
  );
}

function ShardSizes({ prediction: { shards } }: { prediction: PredictSplitResponse }) {
  const total = shards.reduce((sum, shard) => sum + Number(shard.bytes), 0);
  return (
    <Table
      label="Predicted shard sizes"
      class="split-sizes"
      heads={[
        "Shard",
        { label: "Keys", numeric: true },
        { label: "Size", numeric: true },
        "Share of size",
      ]}
    >
      {shards.map((shard, id) => {
        const share = Number(shard.bytes) / (total || 1);
        return (
          <tr key={id}>
            <th scope="row">#{id}</th>
            <td class="num">{count(Number(shard.keys))}</td>
            <td class="num">{bytes(shard.bytes)}</td>
            <td>
              <div class="labelled-meter">
                <Meter label={`Share of shard #${id}`} value={share} />
                {Math.round(100 * share)} %
              </div>
            </td>
          </tr>
        );
      })}
    </Table>
  );
}

function DiskNeeds({ prediction: { disks } }: { prediction: PredictSplitResponse }) {
  return (
    <Table
      label="Disk space"
      class="split-sizes"
      heads={[
        "Node",
        { label: "Disk needed", numeric: true },
        { label: "Available", numeric: true },
        "Enough",
      ]}
    >
      {disks.map(({ node, neededBytes, spareBytes, sufficient }) => (
        <tr key={node}>
          <th scope="row">{node}</th>
          <td class="num">{bytes(neededBytes)}</td>
          <td class="num">{spareBytes === undefined ? "Unknown" : bytes(spareBytes)}</td>
          <td>{sufficient ? "Yes" : <Badge tone="bad">No</Badge>}</td>
        </tr>
      ))}
    </Table>
  );
}
