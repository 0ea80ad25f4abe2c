// The cluster's backups. Observers see only the state of the schedule.

import { Archive, CalendarClock, Play } from "lucide";
import { useEffect, useState } from "preact/hooks";

import { admin } from "../api.js";
import { useAction, usePolled } from "../load.js";
import {
  Button,
  Card,
  CliHint,
  Empty,
  Failure,
  Loading,
  PageHeader,
  type PageProps,
  toast,
} from "../ui/index.js";
import { Pager } from "../ui/pager.js";
import { ContinuousCard, useContinuousBackup } from "./continuous.js";
import { BackupList } from "./list.js";
import { ScheduleDialog } from "./schedule.js";
import { Snippet } from "./snippet.js";
import { Failures, Running, ScheduledSummary, Summary } from "./status.js";
import "./backups.css";

const PAGE_BACKUPS = 25;
const RUNNING_POLL_MS = 2_000;
/** Longer, because the audit log records every call. */
const IDLE_POLL_MS = 10_000;
/** Object storage can be slow, and starting a backup checks the target from every node. */
const TIMEOUT_MS = 60_000;

export function BackupsPage(props: PageProps) {
  const { cluster, failure } = props.view;
  if (props.session.admin) {
    return <AdminBackups {...props} />;
  }
  return (
    <>
      <PageHeader
        title="Backups"
        description="Only administrators can list, start and schedule backups."
      />
      {cluster ? <ScheduledSummary cluster={cluster} /> : !failure && <Loading />}
      <CliHint command="backup schedule" />
    </>
  );
}

function AdminBackups({ route, view }: PageProps) {
  const pageToken = route.field("from");
  const [running, setRunning] = useState(false);
  const {
    value: list,
    failure,
    again,
  } = usePolled(
    (signal) =>
      admin.listBackups({ limit: PAGE_BACKUPS, pageToken }, { signal, timeoutMs: TIMEOUT_MS }),
    running ? RUNNING_POLL_MS : IDLE_POLL_MS,
    [pageToken],
  );
  useEffect(() => setRunning(list?.running !== undefined), [list]);
  const continuous = useContinuousBackup();
  const reload = (): void => {
    continuous.again();
    again();
  };
  const now = Number(view.cluster?.status.nowMs) || Date.now();
  const [editing, setEditing] = useState(false);
  const start = useAction(async () => {
    const { alreadyRunning } = await admin.startBackup({}, { timeoutMs: TIMEOUT_MS });
    toast(alreadyRunning ? "A backup is already running" : "Backup started", "info");
    again();
  });
  // A schedule outlives the setting, and must remain visible and removable.
  const configured = Boolean(list?.target || list?.schedule);
  return (
    <>
      <PageHeader
        title="Backups"
        description={
          list?.target && (
            <>
              Target: <code class="wrap">{list.target}</code>
            </>
          )
        }
        actions={
          list &&
          configured && (
            <>
              <Button icon={CalendarClock} onClick={() => setEditing(true)}>
                {list.schedule ? "Edit schedule" : "Set a schedule"}
              </Button>
              <Button
                variant="primary"
                icon={Play}
                disabled={!list.target}
                busy={start.busy || list.running !== undefined}
                onClick={start.run}
              >
                Back up now
              </Button>
            </>
          )
        }
      />
      <Failure error={failure} retry={again} />
      <Failure error={start.failure} />
      {!list && !failure && <Loading />}
      {!list && failure && view.cluster && <ScheduledSummary cluster={view.cluster} />}
      {list && (
        <>
          <Failures list={list} />
          {configured && !pageToken && <Summary list={list} now={now} />}
          {list.running && <Running backup={list.running} />}
          {configured && !pageToken && (
            <ContinuousCard status={continuous} list={list} now={now} onChange={reload} />
          )}
          {!list.target && <NoTarget node={list.node} />}
          {list.target && !list.targetError && <BackupList list={list} firstPage={!pageToken} />}
        </>
      )}
      <Pager route={route} next={list?.nextPageToken} />
      {list?.target && (
        <CliHint
          command={`backup list${list.encrypted ? " --key-file=KEY_FILE" : ""}`}
          argument={list.target}
        />
      )}
      {editing && (
        <ScheduleDialog
          onClose={() => {
            setEditing(false);
            reload();
          }}
        />
      )}
    </>
  );
}

function NoTarget({ node }: { node: string }) {
  return (
    <Card>
      <Empty icon={Archive} title="No backup target is configured">
        {node} needs a bucket or a shared directory to store backups.
      </Empty>

      <div class="backup-setup">
        <p>Add it to every node's configuration, and restart the nodes:</p>
        <Snippet text={"kvstore:\n  backup:\n    url: s3://BUCKET/PATH"} label="Copy the setting" />
        <p>Or back up to your own machine now:</p>
        <Snippet text="kvstore backup create ./backups" label="Copy the command" />
      </div>
    </Card>
  );
}
