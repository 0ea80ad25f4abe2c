// Continuous backup: its settings, and the periods that can be restored.

import { useState } from "preact/hooks";

import type {
  GetContinuousBackupResponse,
  ListBackupsResponse,
  RestorableWindow,
  RestoreGap,
} from "../../gen/kvstore/admin/v1/admin_pb.js";
import { maintenance } from "../api.js";
import { type Loaded, usePolled } from "../load.js";
import { count, exactTimestamp, span } from "../text.js";
import { Badge, Button, Card, Failure, Notice, Table } from "../ui/index.js";
import { ContinuousDialog } from "./continuous-form.js";
import { ClusterHint, restoreCommand, WHOLE_CLUSTER } from "./restore.js";
import { Snippet } from "./snippet.js";

/** As long as the backup list's interval, because the node reads the target for each call. */
const POLL_MS = 10_000;
const TIMEOUT_MS = 60_000;

/** Needs the admin permission. */
export function useContinuousBackup(): Loaded<GetContinuousBackupResponse> {
  return usePolled(
    (signal) => maintenance.getContinuousBackup({}, { signal, timeoutMs: TIMEOUT_MS }),
    POLL_MS,
  );
}

/** Returns the time of the newest restore point. Windows of different chains may overlap. */
function lastPoint(windows: readonly RestorableWindow[]): bigint | undefined {
  return windows
    .map(({ lastMs }) => lastMs)
    .sort((left, right) => Number(left - right))
    .at(-1);
}

interface ContinuousProps {
  readonly status: Loaded<GetContinuousBackupResponse | undefined>;
  readonly list: ListBackupsResponse;
  /** The node's clock in milliseconds. */
  readonly now: number;
  /** Called when the settings or the schedule may have changed. */
  readonly onChange: () => void;
}

export function ContinuousCard({
  status: { value, failure, again },
  list,
  now,
  onChange,
}: ContinuousProps) {
  const [editing, setEditing] = useState(false);
  if (!value) {
    return <Failure error={failure} retry={again} />;
  }
  const { settings, windows, gaps, archiverError, targetError } = value;
  const newest = lastPoint(windows);
  return (
    <Card
      title="Continuous backup"
      description={
        settings &&
        `A restore point every ${span(settings.intervalSeconds)} while keys change, kept for ${span(settings.retentionSeconds)}.`
      }
      actions={
        <>
          <Badge
            dot
            tone={!settings ? "neutral" : archiverError ? "bad" : targetError ? "warn" : "good"}
          >
            {!settings ? "Disabled" : archiverError ? "Failing" : "Enabled"}
          </Badge>
          <Button
            small
            label={`${settings ? "Edit" : "Enable"} continuous backup`}
            disabled={!settings && !list.target}
            onClick={() => setEditing(true)}
          >
            {settings ? "Edit…" : "Enable…"}
          </Button>
        </>
      }
    >
      <Failure error={failure} retry={again} />
      {archiverError && (
        <Notice tone="bad">
          <strong>No new restore points are being written:</strong> {archiverError}
        </Notice>
      )}
      {targetError && (
        <Notice tone="bad">
          <strong>The restore points cannot be listed:</strong> {targetError}
        </Notice>
      )}
      {newest !== undefined && (
        <>
          <p>
            The newest restore point is{" "}
            <strong>{span(Math.max(0, now - Number(newest)) / 1000)} old</strong>.
          </p>
          <Windows windows={windows} gaps={gaps} />
          <p>
            This command restores the newest data into an empty cluster. For an earlier state,
            replace <code class="backup-option">--newest</code> with{" "}
            <code class="backup-option">--at</code> and any restorable time.
          </p>
          <Snippet
            text={restoreCommand(list, "--newest", ...WHOLE_CLUSTER)}
            label="Copy the command that restores the newest data"
          />
          <ClusterHint list={list} />
        </>
      )}
      {settings && newest === undefined && !targetError && (
        <p>Nothing is restorable yet. The first window begins when the next backup completes.</p>
      )}
      {!settings && (
        <p>
          Continuous backup writes a restore point every few seconds. Without it, a restore loses
          the writes since the last backup.
        </p>
      )}
      {editing && (
        <ContinuousDialog
          windows={windows}
          onClose={() => {
            setEditing(false);
            onChange();
          }}
        />
      )}
    </Card>
  );
}

/** Lists the windows and the gaps between them, newest first. */
function Windows({
  windows,
  gaps,
}: {
  windows: readonly RestorableWindow[];
  gaps: readonly RestoreGap[];
}) {
  const rows = windows.flatMap(({ firstMs, lastMs, points }, index) => {
    const previous = lastPoint(windows.slice(0, index));
    const cause = gaps.find(({ untilMs }) => untilMs === firstMs)?.cause;
    return [
      previous !== undefined && previous < firstMs && (
        <Period key={`gap ${index}`} from={previous} to={firstMs} cause={cause} />
      ),
      <Period key={index} from={firstMs} to={lastMs} points={points} />,
    ];
  });
  return (
    <Table
      label="Restorable windows"
      class="backup-windows"
      heads={[
        "Period",
        "From (UTC)",
        "To (UTC)",
        { label: "Length", numeric: true },
        { label: "Restore points", numeric: true },
        "Cause of gap",
      ]}
    >
      {rows.reverse()}
    </Table>
  );
}

interface PeriodProps {
  readonly from: bigint;
  readonly to: bigint;
  /** A period without `points` is a gap. */
  readonly points?: bigint;
  readonly cause?: string | undefined;
}

function Period({ from, to, points, cause }: PeriodProps) {
  const gap = points === undefined;
  return (
    <tr>
      <th scope="row">
        <Badge tone={gap ? "warn" : "good"}>{gap ? "Gap" : "Restorable"}</Badge>
      </th>
      <td class="mono">{exactTimestamp(from)}</td>
      <td class="mono">{exactTimestamp(to)}</td>
      <td class="num">{span(Number(to - from) / 1000)}</td>
      <td class="num">{gap ? "–" : count(Number(points))}</td>
      <td class="wrap">{gap ? cause || "Unknown" : "–"}</td>
    </tr>
  );
}
