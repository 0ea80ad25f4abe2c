// Continuous backup: its settings, and the periods that can be restored.

import type {
  GetContinuousBackupResponse,
  ListBackupsResponse,
  RestorableWindow,
} from "../../gen/kvstore/admin/v1/admin_pb.js";
import { ifImplemented, maintenance } from "../api.js";
import { type Loaded, usePolled } from "../load.js";
import { count, span, timestamp } from "../text.js";
import { Badge, Card, Failure, Notice, Table } from "../ui/index.js";
import { restoreAtCommand } from "./restore.js";
import { Snippet } from "./snippet.js";

/** As long as the backup list's interval, because the node reads the target for each call. */
const POLL_MS = 10_000;
const TIMEOUT_MS = 60_000;

/** Needs the admin permission. The value stays undefined on a node of an older release. */
export function useContinuousBackup(): Loaded<GetContinuousBackupResponse | undefined> {
  return usePolled(
    (signal) =>
      ifImplemented(maintenance.getContinuousBackup({}, { signal, timeoutMs: TIMEOUT_MS })),
    POLL_MS,
  );
}

/** Returns the time of the newest restore point. Windows of different chains may overlap. */
export function lastPoint(windows: readonly RestorableWindow[]): bigint | undefined {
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
}

export function ContinuousCard({ status: { value, failure, again }, list, now }: ContinuousProps) {
  if (!value) {
    return <Failure error={failure} retry={again} />;
  }
  const { settings, windows, archiverError, targetError } = value;
  const newest = lastPoint(windows);
  return (
    <Card
      title="Continuous backup"
      description={
        settings &&
        `A restore point every ${span(settings.intervalSeconds)} while keys change, kept for ${span(settings.retentionSeconds)}.`
      }
      actions={
        <Badge
          dot
          tone={!settings ? "neutral" : archiverError ? "bad" : targetError ? "warn" : "good"}
        >
          {!settings ? "Disabled" : archiverError ? "Failing" : "Enabled"}
        </Badge>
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
          <Windows windows={windows} />
          <p>
            To restore into an empty cluster, run this command with any restorable time. To restore
            some keys into this cluster, use <code class="backup-option">--prefix</code> instead of{" "}
            <code class="backup-option">--endpoint</code>.
          </p>
          <Snippet
            text={restoreAtCommand(list, newest, "--endpoint=NEW_NODE:9090")}
            label="Copy the point-in-time command"
          />
        </>
      )}
      {settings && newest === undefined && !targetError && (
        <p>Nothing is restorable yet. The first window begins when the next backup completes.</p>
      )}
      {settings ? (
        <small>
          <code>kvstore backup schedule --continuous 0</code> disables it, and{" "}
          <code>--point-every 10s</code> sets the interval.
        </small>
      ) : (
        <>
          <p>To write a restore point every few seconds, and keep the points for seven days:</p>
          <Snippet
            // Without --every, an existing schedule keeps its interval.
            text={`kvstore backup schedule${list.schedule ? "" : " --every 6h"} --continuous 7d`}
            label="Copy the command that enables continuous backup"
          />
        </>
      )}
    </Card>
  );
}

/** Lists the windows and the gaps between them, newest first. */
function Windows({ windows }: { windows: readonly RestorableWindow[] }) {
  const rows = windows.flatMap(({ firstMs, lastMs, points }, index) => {
    const previous = lastPoint(windows.slice(0, index));
    return [
      previous !== undefined && previous < firstMs && (
        <Period key={`gap ${index}`} from={previous} to={firstMs} />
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
      ]}
    >
      {rows.reverse()}
    </Table>
  );
}

/** A period without `points` is a gap. */
function Period({ from, to, points }: { from: bigint; to: bigint; points?: bigint }) {
  const gap = points === undefined;
  return (
    <tr>
      <th scope="row">
        <Badge tone={gap ? "warn" : "good"}>{gap ? "Gap" : "Restorable"}</Badge>
      </th>
      <td class="mono">{timestamp(from)}</td>
      <td class="mono">{timestamp(to)}</td>
      <td class="num">{span(Number(to - from) / 1000)}</td>
      <td class="num">{gap ? "–" : count(Number(points))}</td>
    </tr>
  );
}
