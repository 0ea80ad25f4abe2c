// The history policies, with their limits and sizes.

import { useState } from "preact/hooks";

import type { HistoryPolicy } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { address } from "../route.js";
import { bytes, exactTimestamp, span, visibleKey } from "../text.js";
import { Badge, Button, Card, CliHint, ConfirmDialog, Table, toast } from "../ui/index.js";
import { policyOption } from "./model.js";
import { PolicyDialog } from "./policy-form.js";
import { PurgeDialog } from "./purge.js";
import { historyClient } from "./versions.js";

const nameOf = ({ prefix }: HistoryPolicy): string => visibleKey(prefix) || "all keys";

interface PoliciesProps {
  readonly policies: readonly HistoryPolicy[];
  readonly admin: boolean;
  onChange(): void;
}

export function Policies({ policies, admin, onChange }: PoliciesProps) {
  const [dialog, setDialog] = useState<{
    change?: HistoryPolicy;
    disable?: HistoryPolicy;
    purge?: true;
  }>({});
  const close = (): void => {
    setDialog({});
    onChange();
  };
  return (
    <>
      <Card
        title="Policies"
        description={`Sizes are estimates for one replica.${admin ? "" : " Only administrators change policies."}`}
        actions={
          admin && (
            <Button small onClick={() => setDialog({ purge: true })}>
              Purge a key…
            </Button>
          )
        }
      >
        <Table
          label="History policies"
          heads={[
            "Prefix",
            "State",
            { label: "Versions", numeric: true },
            "Kept for",
            "Reaches back to",
            { label: "Size", numeric: true },
            admin && { label: "Actions", hidden: true },
          ]}
        >
          {policies.map((policy) => (
            <tr key={policy.prefix}>
              <th scope="row" class="wrap">
                <a
                  class={policy.prefix && "mono"}
                  href={address("history", { prefix: policy.prefix })}
                >
                  {visibleKey(policy.prefix) || "All keys"}
                </a>
              </th>
              <td>
                <Badge dot tone={policy.ready ? "good" : "info"}>
                  {policy.ready ? "Ready" : "Recording current values"}
                </Badge>
              </td>
              <td class="num">{policy.versions}</td>
              <td>{span(policy.keepSeconds)}</td>
              <td>{policy.earliestMs === undefined ? "–" : exactTimestamp(policy.earliestMs)}</td>
              <td class="num">{policy.sizeBytes === undefined ? "–" : bytes(policy.sizeBytes)}</td>
              {admin && (
                <td class="num">
                  <Button
                    small
                    label={`Change the limits for ${nameOf(policy)}`}
                    onClick={() => setDialog({ change: policy })}
                  >
                    Change
                  </Button>{" "}
                  <Button
                    small
                    label={`Disable history for ${nameOf(policy)}`}
                    onClick={() => setDialog({ disable: policy })}
                  >
                    Disable
                  </Button>
                </td>
              )}
            </tr>
          ))}
        </Table>
      </Card>
      <CliHint command="history list" />
      {dialog.change && <PolicyDialog policy={dialog.change} policies={policies} onClose={close} />}
      {dialog.disable && <DisableDialog policy={dialog.disable} onClose={close} />}
      {dialog.purge && <PurgeDialog onClose={close} />}
    </>
  );
}

function DisableDialog({ policy, onClose }: { policy: HistoryPolicy; onClose(): void }) {
  const disable = async (): Promise<void> => {
    const disabled = await historyClient.disableHistory(policy.prefix);
    toast(disabled ? "History disabled" : "The policy had already been removed");
  };
  return (
    <ConfirmDialog
      danger
      title="Disable history?"
      confirm="Disable"
      typed="disable"
      action={disable}
      onClose={onClose}
    >
      <p class="wrap">
        This <strong>deletes all past versions</strong> for <code>{nameOf(policy)}</code>, including
        those of deleted keys. Current values stay.
      </p>
      <CliHint command={`history disable ${policyOption(policy.prefix)}`} />
    </ConfirmDialog>
  );
}
