// Describes and edits the backup schedule and its retention rules.

import { useState } from "preact/hooks";

import type {
  GetClusterSettingsResponse,
  ListBackupsResponse,
} from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { ifUnchanged } from "../conditions.js";
import { type Loaded, useLoaded } from "../load.js";
import { WithSettings } from "../settings.js";
import { count, listed, seconds, several, spanArgument } from "../text.js";
import { CliHint, ConfirmDialog, Field, Notice, toast } from "../ui/index.js";
import { prunedBackups, type Retention } from "./pruning.js";

const INTERVAL_MIN = 60;
const INTERVAL_MAX = 31 * 86_400;
const TIMEOUT_MS = 60_000;
const PREVIEW_BACKUPS = 1_000;

const RULES = [
  { field: "keepLast", label: "Latest", option: "--keep-last" },
  { field: "keepHourly", label: "Hourly", option: "--keep-hourly" },
  { field: "keepDaily", label: "Daily", option: "--keep-daily" },
  { field: "keepWeekly", label: "Weekly", option: "--keep-weekly" },
] as const;

/** Returns "7 daily and 4 weekly", or an empty string if all backups are kept. */
export function retention(rules: Retention): string {
  const active = RULES.filter(({ field }) => rules[field]);
  return listed(
    active.map(({ field, label }) => `${count(rules[field] ?? 0)} ${label.toLowerCase()}`),
  );
}

const isCount = (text = ""): boolean => /^\d*$/.test(text.trim()) && Number(text) < 2 ** 32;

/** Says how many stored backups the rules delete after a backup at `nextSeconds`. */
function describePruning(
  { value, loading }: Loaded<ListBackupsResponse>,
  rules: Retention,
  nextSeconds: number,
): string {
  if (!value || value.targetError) {
    return loading ? "Counting the stored backups…" : "The stored backups cannot be counted now.";
  }

  const own = value.backups.filter(({ otherCluster, scheduled }) => scheduled && !otherCluster);
  const pruned = prunedBackups(rules, [nextSeconds, ...own.map((each) => each.startedSeconds)]);
  const stored = several(own.length, "scheduled backup");
  return value.nextPageToken
    ? `The next one deletes up to ${count(pruned)} of the newest ${stored}, and may delete all older ones.`
    : `The next one deletes up to ${count(pruned)} of the ${stored}.`;
}

const TITLE = "Backup schedule";

export function ScheduleDialog({ onClose }: { onClose(): void }) {
  return (
    <WithSettings title={TITLE} onClose={onClose}>
      {(current) => <ScheduleForm current={current} onClose={onClose} />}
    </WithSettings>
  );
}

interface FormProps {
  readonly current: GetClusterSettingsResponse;
  onClose(): void;
}

function ScheduleForm({ current, onClose }: FormProps) {
  const schedule = current.settings?.backups;
  const continuous = current.continuousBackup !== undefined;
  const [enabled, setEnabled] = useState(true);
  const [every, setEvery] = useState(schedule ? spanArgument(schedule.everySeconds) : "1d");
  const [texts, setTexts] = useState(
    Object.fromEntries(RULES.map(({ field }) => [field, String(schedule?.[field] || "")])),
  );
  const everySeconds = seconds(every) ?? 0;
  const validInterval = everySeconds >= INTERVAL_MIN && everySeconds <= INTERVAL_MAX;
  const valid = !enabled || (validInterval && Object.values(texts).every(isCount));
  const rules: Retention = Object.fromEntries(
    RULES.map(({ field }) => [field, Number(texts[field])]),
  );
  // The CLI leaves unnamed rules as they are, so a removed rule needs an explicit 0.
  const options = RULES.filter(({ field }) => rules[field] || schedule?.[field]).map(
    ({ field, option }) => ` ${option} ${rules[field]}`,
  );
  const interval = spanArgument(everySeconds);
  const stored = useLoaded((signal) =>
    admin.listBackups({ limit: PREVIEW_BACKUPS }, { signal, timeoutMs: TIMEOUT_MS }),
  );
  const now = Date.now() / 1000;
  const nextSeconds =
    schedule && validInterval ? Math.ceil(now / everySeconds) * everySeconds : now;

  const save = async (): Promise<void> => {
    const backups = enabled ? { everySeconds, ...rules } : { everySeconds: 0 };
    const headers = ifUnchanged(current.revision);
    await admin.updateClusterSettings({ backups }, { timeoutMs: TIMEOUT_MS, headers });
    toast(enabled ? "Schedule saved" : "Schedule removed");
  };

  return (
    <ConfirmDialog
      title={TITLE}
      confirm={enabled ? "Save schedule" : "Remove schedule"}
      danger={!enabled}
      disabled={!valid || (enabled && retention(rules) !== "" && stored.loading)}
      action={save}
      onClose={onClose}
    >
      {schedule && (
        <label class="check">
          <input type="checkbox" checked={enabled} onChange={() => setEnabled(!enabled)} />
          Back up on a schedule
        </label>
      )}
      {enabled ? (
        <>
          <Field
            label="Interval"
            hint={`For example 30m, 6h or 1d.${schedule ? "" : " The first backup starts immediately."}`}
            error={!validInterval && "Enter an interval from 1m to 31d, such as 6h."}
          >
            <input value={every} onInput={(event) => setEvery(event.currentTarget.value)} />
          </Field>
          <fieldset class="backup-rules">
            <legend>Backups to keep</legend>
            {RULES.map(({ field, label }) => (
              <Field
                key={field}
                label={label}
                error={!isCount(texts[field]) && "Enter a whole number."}
              >
                <input
                  inputMode="numeric"
                  value={texts[field]}
                  onInput={(event) => setTexts({ ...texts, [field]: event.currentTarget.value })}
                />
              </Field>
            ))}
            <small>Daily 7 keeps the newest backup of each of the last 7 days that have one.</small>
          </fieldset>
          {retention(rules) ? (
            <Notice tone="warn">
              Keeps {retention(rules)}. Each scheduled backup <strong>deletes the others</strong>,
              except manual backups. {valid && describePruning(stored, rules, nextSeconds)}
            </Notice>
          ) : (
            <Notice>Without a rule, all backups are kept.</Notice>
          )}
        </>
      ) : (
        <Notice tone="warn">
          Automatic backups stop. Existing backups are kept.{" "}
          {continuous && <strong>Removing the schedule also disables continuous backup.</strong>}
        </Notice>
      )}
      {valid && (
        <CliHint command={`backup schedule --every ${enabled ? interval + options.join("") : 0}`} />
      )}
    </ConfirmDialog>
  );
}
