// The dialog that transfers a shard's leadership.

import { useState } from "preact/hooks";

import type { Shard } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { CliHint, ConfirmDialog, Field, Notice, toast } from "../ui/index.js";
import { CALL, type ClusterProps } from "./parts.js";
import { canLead, leaderCandidates, preferredLeader } from "./placement.js";

export function MoveLeader({
  shard,
  cluster,
  view,
  onClose,
}: ClusterProps & { shard: Shard; onClose(): void }) {
  // Fixed while the dialog is open, so that an election does not change the user's choice.
  const [candidates] = useState(() => leaderCandidates(shard, cluster.nodes));
  const [node, setNode] = useState(candidates[0]?.id ?? "");
  const preferred = preferredLeader(shard);
  const returns =
    preferred !== node && cluster.nodes.some((it) => it.id === preferred && canLead(it));
  const move = async (): Promise<void> => {
    await admin.moveLeader({ shard: shard.id, node }, CALL);
    toast(`Moved the leader of shard #${shard.id} to ${node}`);
    view.again();
  };
  return (
    <ConfirmDialog
      title={`Move the leader of shard #${shard.id}?`}
      confirm="Move leader"
      action={move}
      onClose={onClose}
    >
      <p>Requests to this shard pause briefly during the transfer. No data is copied.</p>
      <Field label="New leader" hint={`Current leader: ${shard.leader || "none"}`}>
        <select value={node} onChange={(event) => setNode(event.currentTarget.value)}>
          {candidates.map(({ id, zone }) => (
            <option key={id} value={id}>
              {zone ? `${id} (${zone})` : id}
            </option>
          ))}
        </select>
      </Field>
      {returns && (
        <Notice tone="warn">
          The move is temporary. After about 5 seconds, leader balancing returns the leadership to{" "}
          {preferred} if that node is up to date. To keep leaders off a node, cordon it.
        </Notice>
      )}
      <CliHint command={`shard move-leader ${shard.id}`} argument={node} />
    </ConfirmDialog>
  );
}
