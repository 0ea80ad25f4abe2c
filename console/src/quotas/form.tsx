// The dialogs that set and delete a quota.

import { useState } from "preact/hooks";

import type { Quota } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { usageService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { ifUnchanged } from "../conditions.js";
import { keyText, nativeKey } from "../notation.js";
import { delimiterProblem, patternProblem } from "../pattern.js";
import { quoted } from "../text.js";
import { CliHint, ConfirmDialog, Notice, toast } from "../ui/index.js";
import { Input } from "../ui/input.js";
import { AllKeysChoice, KeysChoice } from "../ui/keys-choice.js";
import { idOf, nameOf, parseCount, parseSize, quotaOption, sizeText } from "./model.js";
import { ImpactNotice, useImpact } from "./preview.js";

interface QuotaProps {
  /** The keys and the initial limits. Without it, the form also asks for the keys. */
  readonly quota: Quota | undefined;
  readonly quotas: readonly Quota[];
  onClose(): void;
}

export function QuotaDialog({ quota, quotas, onClose }: QuotaProps) {
  const [byPattern, setByPattern] = useState(quota?.pattern !== "");
  const [text, setText] = useState(keyText(quota?.prefix ?? quota?.pattern ?? ""));
  const [delimiter, setDelimiter] = useState(quota?.delimiter || "/");
  const [all, setAll] = useState(quota !== undefined);
  const [size, setSize] = useState(quota?.maxBytes === undefined ? "" : sizeText(quota.maxBytes));
  const [keys, setKeys] = useState(String(quota?.maxKeys ?? ""));
  // The list is fixed, because a later poll would hide another administrator's change from the server.
  const [known] = useState(quotas);

  const id = byPattern ? { pattern: nativeKey(text) } : { prefix: nativeKey(text) };
  const everything = !byPattern && text === "";
  const chosen = !everything || all;
  const existing = known.find((other) => quotaOption(idOf(other)) === quotaOption(id));
  const exists = chosen && existing !== undefined;
  const badDelimiter = byPattern && delimiterProblem(delimiter);
  const badPattern = byPattern && !badDelimiter && patternProblem(nativeKey(text), delimiter);

  const maxBytes = parseSize(size);
  const maxKeys = parseCount(keys);
  const badSize = size.trim() !== "" && maxBytes === undefined;
  const badKeys = keys.trim() !== "" && maxKeys === undefined;
  const limited = maxBytes !== undefined || maxKeys !== undefined;
  const valid = chosen && limited && !badDelimiter && !badPattern && !badSize && !badKeys;
  const impact = useImpact(
    valid && { text: nativeKey(text), delimiter: byPattern ? delimiter : "", maxBytes, maxKeys },
    quotas,
  );

  const save = async (): Promise<void> => {
    const request = { ...id, delimiter: byPattern ? delimiter : "", maxBytes, maxKeys };
    const headers = ifUnchanged(existing && (quota ?? existing).revision);
    const { created } = await usageService.setQuota(request, { timeoutMs: TIMEOUT_MS, headers });
    toast(created ? "Quota created" : "Limits changed");
  };
  const command = [
    `quota set ${quotaOption(id)}`,
    byPattern && delimiter !== "/" && `--delimiter=${quoted(delimiter)}`,
    maxBytes !== undefined && `--max-bytes=${sizeText(maxBytes)}`,
    maxKeys !== undefined && `--max-keys=${maxKeys}`,
  ];
  return (
    <ConfirmDialog
      title={quota ? `Limits for ${nameOf(quota)}` : "New quota"}
      confirm="Set quota"
      danger={Boolean(impact.value?.blocked.length)}
      disabled={!valid || impact.pending}
      action={save}
      onClose={onClose}
    >
      {quota && !exists && <p>This gives the tenant its own quota, in place of the pattern's.</p>}
      {!quota && (
        <KeysChoice byPattern={byPattern} text={text} onChange={setByPattern}>
          <Input
            label={byPattern ? "Key pattern" : "Key prefix"}
            hint={
              byPattern
                ? "Such as tenants/*/. Each match is a tenant with its own limits."
                : "Such as tenants/acme/."
            }
            error={text && badPattern}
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
          {everything && <AllKeysChoice checked={all} onChange={setAll} />}
          {exists && <Notice tone="warn">This replaces both limits of the existing quota.</Notice>}
        </KeysChoice>
      )}
      <Input
        label="Maximum size"
        hint="Such as 100MiB, including indexes and history. Empty for no limit."
        error={badSize && "Enter a whole number with a unit, such as 100MiB or 2GiB."}
        value={size}
        onChange={setSize}
      />
      <Input
        label="Maximum keys"
        hint="Empty for no limit. A quota needs at least one of the two limits."
        error={badKeys && "Enter a whole number, such as 50000."}
        value={keys}
        onChange={setKeys}
      />
      <ImpactNotice {...impact} limitsSize={maxBytes !== undefined} />
      {valid && <CliHint command={command.filter(Boolean).join(" ")} />}
    </ConfirmDialog>
  );
}

export function DeleteQuotaDialog({ quota, onClose }: { quota: Quota; onClose(): void }) {
  const remove = async (): Promise<void> => {
    const { deleted } = await usageService.deleteQuota(idOf(quota), {
      timeoutMs: TIMEOUT_MS,
      headers: ifUnchanged(quota.revision),
    });
    toast(deleted ? "Quota deleted" : "The quota had already been deleted");
  };
  return (
    <ConfirmDialog danger title="Delete quota" confirm="Delete" action={remove} onClose={onClose}>
      <p class="wrap">
        This removes the quota for <code>{nameOf(quota)}</code>, and keeps the documents. Any other
        quota that covers these keys still applies.
      </p>
      <CliHint command={`quota delete ${quotaOption(idOf(quota))}`} />
    </ConfirmDialog>
  );
}
