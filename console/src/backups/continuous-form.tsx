// Enables, changes and disables continuous backup.

import { useRef, useState } from "preact/hooks";

import type {
  GetClusterSettingsResponse,
  RestorableWindow,
} from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin, maintenance } from "../api.js";
import { ifUnchanged } from "../conditions.js";
import { WithSettings } from "../settings.js";
import { seconds, several, span, spanArgument } from "../text.js";
import { CliHint, ConfirmDialog, Field, Notice, toast } from "../ui/index.js";
import { prunedPoints } from "./pruning.js";

const RETENTION_MIN = 60;
const RETENTION_MAX = 366 * 86_400;
const INTERVAL_MAX = 300;
/** The maximum number of restore points in the retention period. */
const POINTS_MAX = 300_000;
/** The interval of the schedule that is created if there is none. */
const SCHEDULE_SECONDS = 6 * 3_600;
const CALL = { timeoutMs: 60_000 };

interface DialogProps {
  readonly windows: readonly RestorableWindow[];
  readonly onClose: () => void;
}

export function ContinuousDialog(props: DialogProps) {
  return (
    <WithSettings title="Continuous backup" onClose={props.onClose}>
      {(current) => <ContinuousForm {...props} current={current} />}
    </WithSettings>
  );
}

type FormProps = DialogProps & { readonly current: GetClusterSettingsResponse };

function ContinuousForm({ current, windows, onClose }: FormProps) {
  const settings = current.continuousBackup;
  const scheduled = current.settings?.backups !== undefined;
  // Creating the schedule changes the revision, which a retry of the second step must use.
  const revision = useRef(current.revision);
  const [enabled, setEnabled] = useState(true);
  const [keep, setKeep] = useState(settings ? spanArgument(settings.retentionSeconds) : "7d");
  const [every, setEvery] = useState(settings ? spanArgument(settings.intervalSeconds) : "10s");

  const retentionSeconds = seconds(keep) ?? 0;
  const intervalSeconds = seconds(every) ?? 0;
  const validInterval = intervalSeconds >= 1 && intervalSeconds <= INTERVAL_MAX;
  const retentionMax = validInterval
    ? Math.min(RETENTION_MAX, POINTS_MAX * intervalSeconds)
    : RETENTION_MAX;
  const validRetention = retentionSeconds >= RETENTION_MIN && retentionSeconds <= retentionMax;
  const valid = !enabled || (validInterval && validRetention);
  const pruned = prunedPoints(retentionSeconds, windows);
  // Points outlive a disabled continuous backup, so enabling it again can also delete some.
  const shortened = valid && (settings ? retentionSeconds < settings.retentionSeconds : pruned > 0);
  const options = [
    ...(scheduled ? [] : [`--every ${spanArgument(SCHEDULE_SECONDS)}`]),
    `--continuous ${spanArgument(retentionSeconds)}`,
    `--point-every ${spanArgument(intervalSeconds)}`,
  ];

  const save = async (): Promise<void> => {
    const call = () => ({ ...CALL, headers: ifUnchanged(revision.current) });
    if (enabled && !scheduled) {
      const backups = { everySeconds: SCHEDULE_SECONDS };
      revision.current = (await admin.updateClusterSettings({ backups }, call())).revision;
    }
    const request = enabled ? { settings: { retentionSeconds, intervalSeconds } } : {};
    await maintenance.setContinuousBackup(request, call());
    toast(enabled ? "Continuous backup saved" : "Continuous backup disabled");
  };

  return (
    <ConfirmDialog
      title="Continuous backup"
      confirm={!enabled ? "Disable" : settings ? "Save" : "Enable"}
      danger={!enabled || shortened}
      disabled={!valid}
      action={save}
      onClose={onClose}
    >
      {settings && (
        <label class="check">
          <input type="checkbox" checked={enabled} onChange={() => setEnabled(!enabled)} />
          Write restore points
        </label>
      )}
      {enabled ? (
        <>
          <Field
            label="Interval"
            hint="A disaster normally loses only the writes of the last interval."
            error={!validInterval && "Enter an interval from 1s to 5m, such as 10s."}
          >
            <input value={every} onInput={(event) => setEvery(event.currentTarget.value)} />
          </Field>
          <Field
            label="Retention"
            hint="How long restore points are kept, for example 12h or 7d."
            error={
              !validRetention &&
              `Enter a period from 1m to ${spanArgument(retentionMax)}.${retentionMax < RETENTION_MAX ? " A longer period needs a longer interval." : ""}`
            }
          >
            <input value={keep} onInput={(event) => setKeep(event.currentTarget.value)} />
          </Field>
          {!scheduled && (
            <Notice>
              Continuous backup needs a schedule, so this also schedules a backup every{" "}
              {span(SCHEDULE_SECONDS)}. All backups are kept until you add retention rules to the
              schedule.
            </Notice>
          )}
          {shortened && (
            <Notice tone="warn">
              The next scheduled backup <strong>deletes the restore points</strong> that are older
              than {span(retentionSeconds)}: about {several(pruned, "point")} now.
            </Notice>
          )}
        </>
      ) : (
        <Notice tone="warn">
          No more restore points are written. Existing points are kept, and scheduled backups
          continue.
        </Notice>
      )}
      {valid && (
        <CliHint command={`backup schedule ${enabled ? options.join(" ") : "--continuous 0"}`} />
      )}
    </ConfirmDialog>
  );
}
