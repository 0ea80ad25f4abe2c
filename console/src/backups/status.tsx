// The state of the cluster's backups: the summary, the running backup and failures.

import type {
  BackupSchedule,
  ListBackupsResponse,
  RunningBackup,
} from "../../gen/kvstore/admin/v1/admin_pb.js";
import { bytes, count, span, timestamp } from "../text.js";
import { Card, Meter, NodeLink, Notice, Stat } from "../ui/index.js";
import type { Cluster } from "../verdict.js";
import { retention } from "./schedule.js";

function age(startedSeconds: number, now: number): string {
  const minutes = Math.floor((now / 1000 - startedSeconds) / 60);
  return minutes < 1 ? "Just now" : `${span(60 * minutes)} ago`;
}

function ScheduleStat({ schedule }: { schedule: BackupSchedule | undefined }) {
  if (!schedule) {
    return <Stat label="Schedule" value="Off" hint="No backups are scheduled" />;
  }
  const interval = span(schedule.everySeconds).replace(/^1 (day|hour)$/, "$1");
  return (
    <Stat
      label="Schedule"
      value={`Every ${interval}`}
      hint={`Keeps ${retention(schedule) || "all backups"}`}
    />
  );
}

/** What the `observe` permission reveals, which covers only scheduled backups. */
export function ScheduledSummary({ cluster: { status, settings } }: { cluster: Cluster }) {
  const { backupSeconds, backupTrouble, nowMs } = status;
  return (
    <>
      {backupTrouble && (
        <Notice tone="bad">
          <strong>The last scheduled backup failed:</strong> {backupTrouble}
        </Notice>
      )}
      <div class="stats">
        <Stat
          label="Latest scheduled backup"
          value={backupSeconds > 0 ? age(backupSeconds, Number(nowMs) || Date.now()) : "None"}
          hint={backupSeconds > 0 && timestamp(1000 * backupSeconds)}
        />
        {settings ? (
          <ScheduleStat schedule={settings.backups} />
        ) : (
          <Stat label="Schedule" value="Unknown" />
        )}
      </div>
    </>
  );
}

/** `list` is the first page. `now` is the node's clock in milliseconds. */
export function Summary({ list, now }: { list: ListBackupsResponse; now: number }) {
  const { backups, schedule, targetError, nextPageToken } = list;
  const latest = backups.find(({ error, otherCluster }) => !error && !otherCluster);
  return (
    <div class="stats">
      <Stat
        label="Latest backup"
        value={
          latest
            ? age(latest.startedSeconds, now)
            : targetError || nextPageToken
              ? "Unknown"
              : "None"
        }
        hint={latest && timestamp(1000 * latest.startedSeconds)}
      />
      <ScheduleStat schedule={schedule} />
      <Stat
        label="Stored"
        value={targetError ? "Unknown" : count(Number(list.total))}
        hint={list.encrypted ? "Encrypted" : "Not encrypted"}
      />
    </div>
  );
}

export function Running({ backup }: { backup: RunningBackup }) {
  const { node, startedSeconds, scheduled, doneBytes, totalBytes } = backup;
  return (
    <Card
      class="backup-running"
      title={`${scheduled ? "Scheduled" : "Manual"} backup in progress`}
      description={
        <>
          Started at {timestamp(1000 * startedSeconds)} on <NodeLink id={node} />
        </>
      }
      actions={
        totalBytes > 0 ? `${bytes(doneBytes)} of ${bytes(totalBytes)}` : "Size not known yet"
      }
    >
      <Meter label="Backup progress" value={Number(doneBytes)} max={Number(totalBytes)} />
    </Card>
  );
}

export function Failures({
  list: { lastFailure, targetError, node },
}: {
  list: ListBackupsResponse;
}) {
  return (
    <>
      {lastFailure && (
        <Notice tone="bad">
          <p>
            <strong>The last {lastFailure.scheduled ? "scheduled" : "manual"} backup failed</strong>
            {lastFailure.node &&
              ` on ${lastFailure.node}, ${timestamp(1000 * lastFailure.failedSeconds)}`}
          </p>
          <p>{lastFailure.message}</p>
        </Notice>
      )}
      {targetError && (
        <Notice tone="bad">
          <p>
            <strong>{node} cannot list the backup target</strong>
          </p>
          <p>{targetError}</p>
        </Notice>
      )}
    </>
  );
}
