// Drains a node, or undoes the drain.

import { useState } from "preact/hooks";

import type { Node } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { several } from "../text.js";
import { Button, CliHint, ConfirmDialog, Notice, toast } from "../ui/index.js";
import { CALL, type ClusterProps } from "./parts.js";

type DrainProps = ClusterProps & { readonly node: Node };
type DialogProps = DrainProps & { onClose(): void };

/** True if the cluster places replicas on the node. */
function takesReplicas({ state }: Node): boolean {
  return state === "up" || state === "down";
}

export function DrainButton({ small, ...props }: DrainProps & { small?: boolean }) {
  const { node, session, cluster } = props;
  // The dialog is chosen on the click, so that a poll cannot turn it into its opposite.
  const [dialog, setDialog] = useState<"drain" | "undo">();
  const draining = node.state === "draining";
  if (!session.admin || cluster.nodes.length === 1 || !(draining || takesReplicas(node))) {
    return null;
  }
  const close = (): void => setDialog(undefined);
  return (
    <>
      <Button
        small={small}
        label={`${draining ? "Undo drain of" : "Drain"} ${node.id}`}
        onClick={() => setDialog(draining ? "undo" : "drain")}
      >
        {draining ? "Undo drain" : "Drain"}
      </Button>
      {dialog === "drain" && <Drain {...props} onClose={close} />}
      {dialog === "undo" && <UndoDrain {...props} onClose={close} />}
    </>
  );
}

function Drain({ node: { id, replicas, zone }, cluster, view, onClose }: DialogProps) {
  const others = cluster.nodes.filter((other) => other.id !== id && takesReplicas(other));
  const factor = cluster.settings?.replicationFactor ?? 1;
  const tooFew = others.length < factor;
  const drain = async (): Promise<void> => {
    await admin.drainNode({ id }, CALL);
    toast(`Draining ${id}`);
    view.again();
  };
  return (
    <ConfirmDialog
      title={`Drain ${id}?`}
      confirm="Drain"
      danger
      disabled={tooFew}
      action={drain}
      onClose={onClose}
    >
      <p>
        The cluster moves {several(replicas, "replica")} from {id} to other nodes, and keeps serving
        requests. {id} remains a member but gets no replicas until you undo the drain.
      </p>
      {tooFew && (
        <Notice tone="bad">
          Only {several(others.length, "node")} would remain, but the replication factor is {factor}
          . Add a node first.
        </Notice>
      )}
      {!tooFew && zone !== "" && !others.some((other) => other.zone === zone) && (
        <Notice tone="warn">
          {id} is the last node in {zone}. With fewer zones, the cluster may not survive a zone
          outage.
        </Notice>
      )}
      <CliHint command="node drain" argument={id} />
    </ConfirmDialog>
  );
}

function UndoDrain({ node: { id, address }, view, onClose }: DialogProps) {
  const undo = async (): Promise<void> => {
    await admin.addNode({ id, address }, CALL);
    toast(`${id} takes replicas again`);
    view.again();
  };
  return (
    <ConfirmDialog
      title={`Undo the drain of ${id}?`}
      confirm="Undo drain"
      action={undo}
      onClose={onClose}
    >
      <p>The cluster moves a share of the replicas back to {id}, and keeps serving requests.</p>
      <CliHint command={`node add ${id}`} argument={address} />
    </ConfirmDialog>
  );
}
