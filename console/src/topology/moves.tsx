// The progress of replica moves.

import "./topology.css";

import type { Shard, ShardChange } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { address } from "../route.js";
import { count, several, span } from "../text.js";
import { Card, Meter, Table } from "../ui/index.js";
import { isQueued } from "./placement.js";

const ROWS_MAX = 12;
const STEPS: Record<string, string> = {
  copying: "Copying data",
  joining: "Becoming a voter",
  leaving: "Removing the old replica",
};

/** Renders nothing while every replica is in place. */
export function Moves({ shards }: { shards: readonly Shard[] }) {
  const moves = shards.flatMap(({ id, change }) =>
    change && change.step !== "splitting" ? [{ ...change, id }] : [],
  );
  const queued = shards.filter(isQueued).length;
  if (moves.length + queued === 0) {
    return null;
  }
  const omitted = moves.length > ROWS_MAX ? ` Showing the first ${ROWS_MAX}.` : "";
  return (
    <Card
      flush
      title="Replica moves"
      description={`${several(moves.length, "move")} in progress, ${count(queued)} queued.${omitted}`}
    >
      {moves.length > 0 && (
        <Table label="Replica moves" heads={["Shard", "From", "To", "Step", "Progress"]}>
          {moves.slice(0, ROWS_MAX).map((move) => (
            <tr key={move.id}>
              <th scope="row">
                <a href={address("cluster", { shard: `${move.id}` })}>Shard #{move.id}</a>
              </th>
              <td class="wrap">{move.from || "–"}</td>
              <td class="wrap">{move.to || "–"}</td>
              <td>{STEPS[move.step] ?? move.step}</td>
              <td>
                <Progress label={`Move of shard #${move.id}`} change={move} />
              </td>
            </tr>
          ))}
        </Table>
      )}
    </Card>
  );
}

export function Progress({
  label,
  change: { progress, secondsLeft },
}: {
  label: string;
  change: Pick<ShardChange, "progress" | "secondsLeft">;
}) {
  // Only the shard's leader knows the progress of a move. Other nodes report 0.
  if (progress === 0) {
    return <span class="muted">In progress</span>;
  }
  return (
    <div class="labelled-meter">
      <Meter label={label} value={progress} />
      {Math.floor(100 * progress)} %{secondsLeft !== undefined && `, ${span(secondsLeft)} left`}
    </div>
  );
}
