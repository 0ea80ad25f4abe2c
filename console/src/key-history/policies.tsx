// The history policies, with their limits and sizes.

import { useState } from "preact/hooks";

import type { HistoryPolicy } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { historyService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { ifUnchanged } from "../conditions.js";
import { literalPrefix } from "../pattern.js";
import { address } from "../route.js";
import { bytes, exactTimestamp, span, timestamp, visibleKey } from "../text.js";
import { Badge, Button, Card, CliHint, ConfirmDialog, Table, toast } from "../ui/index.js";
import type { Catalog } from "./coverage.js";
import { Loss, useLoss } from "./loss.js";
import { policyId, policyName, policyOption } from "./policy.js";
import { PolicyDialog } from "./policy-form.js";
import { PurgeDialog } from "./purge.js";

interface PoliciesProps {
  readonly catalog: Catalog;
  readonly admin: boolean;
  onChange(): void;
}

export function Policies({ catalog, admin, onChange }: PoliciesProps) {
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
              Purge…
            </Button>
          )
        }
      >
        <Table
          label="History policies"
          heads={[
            "Keys",
            "State",
            { label: "Versions", numeric: true },
            "Kept for",
            "Reaches back to",
            { label: "Size", numeric: true },
            admin && { label: "Actions", hidden: true },
          ]}
        >
          {catalog.policies.map((policy) => (
            <tr key={policyOption(policy)}>
              <th scope="row" class="wrap">
                <a
                  class={policy.prefix && "mono"}
                  href={address("history", {
                    prefix: policy.pattern ? literalPrefix(policy.pattern) : policy.prefix,
                  })}
                >
                  {visibleKey(policy.prefix) || "All keys"}
                </a>
                {policy.pattern ? (
                  <>
                    {" "}
                    <Badge>Pattern</Badge>
                  </>
                ) : (
                  policy.prefix.includes("*") && <div class="warn small">* is not a wildcard</div>
                )}
              </th>
              <td>
                <Badge dot tone={policy.ready ? "good" : "info"}>
                  {policy.ready ? "Ready" : "Recording current values"}
                </Badge>
                {policy.graceUntilMs !== undefined && (
                  <div class="warn small">
                    Grace period: the earlier limits apply until {timestamp(policy.graceUntilMs)}
                  </div>
                )}
              </td>
              <td class="num">{policy.versions}</td>
              <td>{span(policy.keepSeconds)}</td>
              <td>{policy.earliestMs === undefined ? "–" : exactTimestamp(policy.earliestMs)}</td>
              <td class="num">{policy.sizeBytes === undefined ? "–" : bytes(policy.sizeBytes)}</td>
              {admin && (
                <td class="num">
                  <Button
                    small
                    label={`Change the limits for ${policyName(policy)}`}
                    onClick={() => setDialog({ change: policy })}
                  >
                    Change
                  </Button>{" "}
                  <Button
                    small
                    label={`Disable history for ${policyName(policy)}`}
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
      {dialog.change && <PolicyDialog policy={dialog.change} catalog={catalog} onClose={close} />}
      {dialog.disable && <DisableDialog policy={dialog.disable} onClose={close} />}
      {dialog.purge && <PurgeDialog onClose={close} />}
    </>
  );
}

interface DisableProps {
  readonly policy: HistoryPolicy;
  onClose(): void;
}

function DisableDialog({ policy, onClose }: DisableProps) {
  const loss = useLoss(policyId(policy));
  const disable = async (): Promise<void> => {
    const { disabled } = await historyService.disableHistory(policyId(policy), {
      timeoutMs: TIMEOUT_MS,
      headers: ifUnchanged(policy.revision),
    });
    toast(disabled ? "History disabled" : "The policy had already been removed");
  };
  return (
    <ConfirmDialog
      danger
      title="Disable history?"
      confirm="Disable"
      typed="disable"
      disabled={loss.pending}
      action={disable}
      onClose={onClose}
    >
      <p class="wrap">
        Disabling <strong>deletes all past versions</strong> for <code>{policyName(policy)}</code>,
        including those of deleted keys. Current values stay.
      </p>
      <Loss {...loss} />
      <CliHint command={`history disable ${policyOption(policy)}`} />
    </ConfirmDialog>
  );
}
