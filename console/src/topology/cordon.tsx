// Cordons a node for maintenance, or uncordons it.

import { useState } from "preact/hooks";

import { maintenance } from "../api.js";
import { Button, CliHint, ConfirmDialog, toast } from "../ui/index.js";
import type { Member } from "../verdict.js";
import { CALL, type ClusterProps } from "./parts.js";

type CordonProps = ClusterProps & { readonly node: Member; readonly small?: boolean };

export function CordonButton({ node, session, cluster, view, small }: CordonProps) {
  // The action is chosen on the click, so that a poll cannot turn it into its opposite.
  const [action, setAction] = useState<"Cordon" | "Uncordon">();
  const { id, cordoned, state } = node;
  const canCordon = cluster.nodes.length > 1 && state !== "lost";
  if (!session.admin || !(cordoned || canCordon)) {
    return null;
  }

  const verb = cordoned ? "Uncordon" : "Cordon";
  const apply = async (): Promise<void> => {
    await maintenance[action === "Cordon" ? "cordonNode" : "uncordonNode"]({ id }, CALL);
    toast(`${action}ed ${id}`);
    view.again();
  };
  return (
    <>
      <Button small={small} label={`${verb} ${id}`} onClick={() => setAction(verb)}>
        {verb}
      </Button>
      {action && (
        <ConfirmDialog
          title={`${action} ${id}?`}
          confirm={action}
          action={apply}
          onClose={() => setAction(undefined)}
        >
          <p>
            {action === "Cordon"
              ? `${id} transfers its leaderships, but keeps its replicas and serves requests. Until you uncordon it, it is not replaced automatically, however long it is down. The cordon fails if stopping ${id} would leave a shard without a quorum.`
              : `${id} can lead shards again, and automatic replacement applies to it again.`}
          </p>
          <CliHint command={`node ${action.toLowerCase()}`} argument={id} />
        </ConfirmDialog>
      )}
    </>
  );
}
