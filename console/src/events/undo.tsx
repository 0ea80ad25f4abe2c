// Shows the command that undoes a range delete, by restoring the keys as they were just before it.

import type { ClusterEvent, ListBackupsResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin, maintenance } from "../api.js";
import { ClusterHint, restoreCommand } from "../backups/restore.js";
import { Snippet } from "../backups/snippet.js";
import { overlaps, useCatalog } from "../key-history/coverage.js";
import { usePolled } from "../load.js";
import { address } from "../route.js";
import { exactTimestamp, quoted, span, visible } from "../text.js";
import { Button, Dialog, Failure, Loading, Notice } from "../ui/index.js";
import { scopeOf } from "./scope.js";

const POLL_MS = 10_000;
const TIMEOUT_MS = 60_000;
const PAGE_BACKUPS = 100;

/** A backup or a restore point. */
interface Source {
  readonly option: `--name=${string}` | `--at=${string}`;
  readonly kind: string;
  readonly timeMs: number;
}

interface Search {
  readonly list: ListBackupsResponse;
  readonly source: Source | undefined;
  /** Why the target could not be searched completely, or an empty string. */
  readonly error: string;
}

/** Finds this cluster's newest backup or restore point before `beforeMs`. */
async function findSource(beforeMs: bigint, signal: AbortSignal): Promise<Search> {
  const options = { signal, timeoutMs: TIMEOUT_MS };
  const { pointBeforeMs, targetError } = await maintenance.getContinuousBackup(
    { beforeMs },
    options,
  );
  const points: Source[] = [pointBeforeMs].filter(Boolean).map((timeMs) => ({
    option: `--at=${exactTimestamp(timeMs)}`,
    kind: "restore point",
    timeMs: Number(timeMs),
  }));

  // The pages are ordered by time, newest first, so the first page with a match has the best one.
  for (let pageToken = ""; ;) {
    const list = await admin.listBackups({ limit: PAGE_BACKUPS, pageToken }, options);
    const backups = list.backups
      .filter(({ error, otherCluster }) => !error && !otherCluster)
      .map<Source>(({ name, startedSeconds }) => ({
        option: `--name=${quoted(name)}`,
        kind: "backup",
        timeMs: Math.round(1000 * startedSeconds),
      }))
      .filter(({ timeMs }) => timeMs < beforeMs);

    pageToken = list.nextPageToken;
    if (backups.length > 0 || !pageToken) {
      const [source] = [...points, ...backups].sort((left, right) => right.timeMs - left.timeMs);
      return { list, source, error: list.targetError || targetError };
    }
  }
}

export function UndoDialog({ event, onClose }: { event: ClusterEvent; onClose: () => void }) {
  const scope = scopeOf(event.details);
  const { prefix = "" } = event.details;
  const { value: catalog } = useCatalog();
  return (
    <Dialog
      title="Undo a range delete"
      onClose={onClose}
      actions={
        <>
          <Button href={address("backups")}>Open Backups</Button>
          <Button onClick={onClose}>Close</Button>
        </>
      }
    >
      <p class="wrap">
        <time class="mono">{exactTimestamp(event.timeMs)}</time>: {visible(event.text)}
      </p>
      {overlaps(catalog, prefix) && (
        <Notice>
          Keys that had a history policy need no backup. Find them among the{" "}
          <a href={address("history", { tab: "deleted", prefix, since: "all" })}>deleted keys</a>.
        </Notice>
      )}
      {"options" in scope ? (
        <Command timeMs={event.timeMs} scope={scope.options} />
      ) : (
        <Notice tone="warn">{scope.obstacle}</Notice>
      )}
    </Dialog>
  );
}

function Command({ timeMs, scope }: { timeMs: bigint; scope: string[] }) {
  // Polled, because a restore point from just before the delete may still be uploading.
  const { value, failure, again } = usePolled((signal) => findSource(timeMs, signal), POLL_MS);
  if (!value) {
    return failure ? <Failure error={failure} retry={again} /> : <Loading />;
  }

  const { list, source, error } = value;
  const options = [...scope, "--existing=keep", "--dry-run"];
  return (
    <>
      {error && <Notice tone="warn">The target cannot be listed completely: {error}</Notice>}
      {source ? (
        <p>
          The newest {source.kind} before the delete is from{" "}
          <time class="mono">{exactTimestamp(source.timeMs)}</time>, which is{" "}
          {span((Number(timeMs) - source.timeMs) / 1000)} earlier. It lacks later writes.
        </p>
      ) : (
        <Notice tone="warn">
          The nodes know no backup or restore point before the delete. If you have one in another
          target, find its name with <code>kvstore backup list</code>.
        </Notice>
      )}
      <Snippet
        text={
          source
            ? restoreCommand(list, source.option, ...options)
            : restoreCommand({ target: "", encrypted: false }, "--name=NAME", ...options)
        }
        label="Copy the undo command"
      />
      <p>
        The command shows what would change. Run it again without{" "}
        <code class="backup-option">--dry-run</code> to restore the missing keys. Existing keys are
        kept, and leased or expired keys are not restored.
      </p>
      {source?.option.startsWith("--at") && <ClusterHint list={list} />}
      <small>
        Run it on a machine that can read the target{list.encrypted && " and the key file"}.
      </small>
    </>
  );
}
