// The cluster's scheduled backups.

import type { BackupSchedule } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { type PageProps, Shell, Title } from "../parts.js";
import { count, listed, moment, span } from "../text.js";

export function Backups({ view: { cluster } }: PageProps) {
  const schedule = cluster?.settings?.backups;
  const every = schedule?.everySeconds ?? 0;
  return (
    <>
      <Title text="Backups" />
      {cluster && (schedule === undefined || every === 0) && (
        <p>No backups are scheduled. Use the commands below to back up now or every day.</p>
      )}
      {cluster && schedule && every > 0 && (
        <dl class="pairs">
          <dt>Interval</dt>
          <dd>{span(every)}</dd>
          <dt>Latest backup</dt>
          <dd>
            {cluster.status.backupSeconds > 0
              ? moment(1000 * cluster.status.backupSeconds)
              : "none yet"}
          </dd>
          <dt>Retention</dt>
          <dd>{kept(schedule)}</dd>
        </dl>
      )}
      {cluster?.status.backupTrouble && (
        <div class="failure" role="alert">
          <p>
            <strong>The last backup failed:</strong> {cluster.status.backupTrouble}
          </p>
        </div>
      )}
      <p>Manual backups are not shown here. They are listed only at their destination.</p>
      <Shell command="backup create" argument="s3://BUCKET/PATH" />
      <Shell command="backup schedule --every 24h" />
    </>
  );
}

function kept({ keepLast, keepHourly, keepDaily, keepWeekly }: BackupSchedule): string {
  const rules = [
    keepLast > 0 && `the last ${count(keepLast)}`,
    keepHourly > 0 && `one for each of the last ${count(keepHourly)} hours`,
    keepDaily > 0 && `one for each of the last ${count(keepDaily)} days`,
    keepWeekly > 0 && `one for each of the last ${count(keepWeekly)} weeks`,
  ];
  return listed(rules.filter((rule) => rule !== false)) || "all";
}
