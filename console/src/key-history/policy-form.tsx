// The form that creates a history policy, or changes its limits.

import { useState } from "preact/hooks";

import type { HistoryPolicy } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { historyService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { seconds, shortSpan, spanArgument, visibleKey } from "../text.js";
import { CliHint, ConfirmDialog, Notice, toast } from "../ui/index.js";
import { Input } from "../ui/input.js";
import { policyOption } from "./model.js";

const VERSIONS_MIN = 2;
const VERSIONS_MAX = 250;
const KEEP_SECONDS_MAX = 2 ** 32 - 1;

interface PolicyProps {
  /** The policy to change. Without it, the form creates a policy. */
  readonly policy?: HistoryPolicy;
  readonly policies: readonly HistoryPolicy[];
  onClose(): void;
}

export function PolicyDialog({ policy, policies, onClose }: PolicyProps) {
  const [prefix, setPrefix] = useState(policy?.prefix ?? "");
  const [versionsText, setVersions] = useState(String(policy?.versions ?? 20));
  const [keepText, setKeep] = useState(policy ? shortSpan(policy.keepSeconds) : "90d");
  // The list is fixed, because a later poll can already contain the new policy.
  const [others] = useState(policy ? [] : policies);

  const versions = /^\d+$/.test(versionsText.trim()) ? Number(versionsText) : 0;
  // The unit is required, because "90" meant as days would delete the history after 90 seconds.
  const keepSeconds = /\d\s*$/.test(keepText) ? 0 : (seconds(keepText) ?? 0);
  const overlap = others.find(
    (other) => other.prefix.startsWith(prefix) || prefix.startsWith(other.prefix),
  );
  const badVersions = versions < VERSIONS_MIN || versions > VERSIONS_MAX;
  const badKeep = keepSeconds < 1 || keepSeconds > KEEP_SECONDS_MAX;
  const valid = !overlap && !badVersions && !badKeep;
  const lowered =
    valid && policy && (versions < policy.versions || keepSeconds < policy.keepSeconds);

  const save = async (): Promise<void> => {
    const { created } = await historyService.enableHistory(
      { prefix, versions, keepSeconds },
      { timeoutMs: TIMEOUT_MS },
    );
    toast(created ? "History enabled" : "Limits changed");
  };
  return (
    <ConfirmDialog
      title={policy ? "Change the limits" : "Enable history"}
      confirm={policy ? "Save" : "Enable"}
      danger={lowered}
      disabled={!valid}
      action={save}
      onClose={onClose}
    >
      <Input
        label="Key prefix"
        hint={
          !policy &&
          `Such as config/.${others.length > 0 ? "" : " Leave it empty to cover all keys."}`
        }
        error={
          prefix &&
          overlap &&
          `This overlaps the policy for ${visibleKey(overlap.prefix) || "all keys"}.`
        }
        value={prefix}
        readOnly={policy !== undefined}
        onChange={setPrefix}
      />
      <Input
        label="Versions per key"
        hint="Includes the current version."
        error={badVersions && `Enter a number from ${VERSIONS_MIN} to ${VERSIONS_MAX}.`}
        value={versionsText}
        onChange={setVersions}
      />
      <Input
        label="Keep for"
        hint="How long a version stays after it is replaced or deleted."
        error={badKeep && "Enter 1s to 49710d with a unit, such as 12h or 90d."}
        value={keepText}
        onChange={setKeep}
      />
      {lowered && (
        <Notice tone="warn">The versions beyond the lower limits will be deleted.</Notice>
      )}
      {valid && (
        <CliHint
          command={`history enable ${policyOption(prefix)} --versions ${versions} --keep ${spanArgument(keepSeconds)}`}
        />
      )}
    </ConfirmDialog>
  );
}
