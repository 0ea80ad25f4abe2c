// The form that creates a history policy, or changes its limits.

import { useState } from "preact/hooks";

import type { HistoryPolicy } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { historyService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { ifUnchanged } from "../conditions.js";
import { delimiterProblem, patternProblem } from "../pattern.js";
import { quoted, seconds, spanArgument, timestamp } from "../text.js";
import { CliHint, ConfirmDialog, Notice, toast } from "../ui/index.js";
import { Input } from "../ui/input.js";
import { AllKeysChoice, KeysChoice } from "../ui/keys-choice.js";
import { BlockedTenants, useBlockedTenants } from "./blocked.js";
import type { Catalog } from "./coverage.js";
import { Loss, useLoss } from "./loss.js";
import { conflicts, policyId, policyName, policyOption } from "./policy.js";

const VERSIONS_MIN = 2;
const VERSIONS_MAX = 250;
const KEEP_SECONDS_MAX = 2 ** 32 - 1;

interface PolicyProps {
  /** The policy to change. Without it, the form creates a policy. */
  readonly policy?: HistoryPolicy;
  readonly catalog: Catalog;
  onClose(): void;
}

export function PolicyDialog({ policy, catalog, onClose }: PolicyProps) {
  const [byPattern, setByPattern] = useState(Boolean(policy?.pattern));
  const [text, setText] = useState(policy?.prefix ?? "");
  const [delimiter, setDelimiter] = useState(policy?.delimiter || "/");
  const [all, setAll] = useState(policy !== undefined);
  const [versionsText, setVersions] = useState(String(policy?.versions ?? 20));
  const [keepText, setKeep] = useState(policy ? spanArgument(policy.keepSeconds) : "90d");
  // The list is fixed, because a later poll can already contain the new policy.
  const [others] = useState(policy ? [] : catalog.policies);

  const keys = {
    prefix: text,
    pattern: byPattern ? text : "",
    delimiter: byPattern ? delimiter : "",
  };
  const chosen = text !== "" || (all && !byPattern);
  const badDelimiter = byPattern && delimiterProblem(delimiter);
  const overlap = chosen && others.find((other) => conflicts(other, keys));
  const badKeys =
    (byPattern && chosen && !badDelimiter && patternProblem(text, delimiter)) ||
    (overlap && `This overlaps the policy for ${policyName(overlap)}.`);

  const versions = /^\d+$/.test(versionsText.trim()) ? Number(versionsText) : 0;
  const keepSeconds = seconds(keepText) ?? 0;
  const badVersions = versions < VERSIONS_MIN || versions > VERSIONS_MAX;
  const badKeep = keepSeconds < 1 || keepSeconds > KEEP_SECONDS_MAX;
  const valid = chosen && !badKeys && !badDelimiter && !badVersions && !badKeep;

  // Saving ends a grace period, which deletes versions even if the limits stay the same.
  const graceUntilMs = policy?.graceUntilMs;
  const lowered =
    valid &&
    policy !== undefined &&
    (versions < policy.versions || keepSeconds < policy.keepSeconds || graceUntilMs !== undefined);
  const request = { ...policyId(keys), versions, keepSeconds };
  const loss = useLoss(lowered && request);
  const blocked = useBlockedTenants(
    valid && !policy && { ...policyId(keys), delimiter: keys.delimiter },
  );

  const save = async (): Promise<void> => {
    const { created } = await historyService.enableHistory(
      { ...request, delimiter: keys.delimiter },
      { timeoutMs: TIMEOUT_MS, headers: ifUnchanged(policy?.revision) },
    );
    toast(created ? "History enabled" : "Limits changed");
  };
  const command = [
    `history enable ${policyOption(keys)}`,
    byPattern && delimiter !== "/" && `--delimiter=${quoted(delimiter)}`,
    `--versions ${versions} --keep ${spanArgument(keepSeconds)}`,
  ];
  return (
    <ConfirmDialog
      title={policy ? `Limits for ${policyName(policy)}` : "Enable history"}
      confirm={policy ? "Save" : "Enable"}
      danger={lowered || Boolean(blocked.value?.count)}
      disabled={!valid || loss.pending || blocked.pending}
      action={save}
      onClose={onClose}
    >
      {!policy && (
        <KeysChoice byPattern={byPattern} text={text} onChange={setByPattern}>
          <Input
            label={byPattern ? "Key pattern" : "Key prefix"}
            hint={
              byPattern
                ? "Such as tenants/*/config/, where * is any one segment."
                : "Such as config/."
            }
            error={badKeys}
            value={text}
            onChange={setText}
          />
          {byPattern && (
            <Input
              label="Segment delimiter"
              error={badDelimiter}
              value={delimiter}
              onChange={setDelimiter}
            />
          )}
          {!byPattern && text === "" && <AllKeysChoice checked={all} onChange={setAll} />}
        </KeysChoice>
      )}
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
        error={badKeep && "Enter 1s to 49710d with the unit s, m, h or d, such as 90d."}
        value={keepText}
        onChange={setKeep}
      />
      {graceUntilMs !== undefined && (
        <Notice tone="warn">
          The earlier, higher limits apply until {timestamp(graceUntilMs)}. Saving ends this grace
          period at once, so raise the limits to keep the versions.
        </Notice>
      )}
      <Loss {...loss} />
      <BlockedTenants {...blocked} />
      {valid && <CliHint command={command.filter(Boolean).join(" ")} />}
    </ConfirmDialog>
  );
}
