// Shows the command that undoes a range delete, by restoring the keys as they were just before it.

import type { ClusterEvent } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { lastPoint, useContinuousBackup } from "../backups/continuous.js";
import { restoreCommand } from "../backups/restore.js";
import { Snippet } from "../backups/snippet.js";
import { overlaps, useCatalog } from "../key-history/coverage.js";
import { useLoaded } from "../load.js";
import { address } from "../route.js";
import { exactTimestamp, visible } from "../text.js";
import { Button, Dialog, Failure, Loading, Notice } from "../ui/index.js";
import { scopeOf } from "./scope.js";

const TIMEOUT_MS = 60_000;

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
      {"option" in scope ? (
        <Command timeMs={event.timeMs} scope={scope.option} />
      ) : (
        <Notice tone="warn">{scope.obstacle}</Notice>
      )}
    </Dialog>
  );
}

function Command({ timeMs, scope }: { timeMs: bigint; scope: string }) {
  const status = useContinuousBackup();
  const list = useLoaded((signal) =>
    admin.listBackups({ limit: 1 }, { signal, timeoutMs: TIMEOUT_MS }),
  );
  const failed = [status, list].find(({ value, failure }) => !value && failure);
  if (failed) {
    return <Failure error={failed.failure} retry={failed.again} />;
  }
  if (!list.value || (!status.value && status.loading)) {
    return <Loading />;
  }
  const { settings, windows = [], targetError, archiverError } = status.value ?? {};
  const covered = windows.some(({ firstMs, lastMs }) => firstMs <= timeMs && timeMs <= lastMs);
  // The command may still work from a machine that can read the target, when this node cannot.
  if (!covered && !targetError) {
    const earlier = lastPoint(windows.filter(({ lastMs }) => lastMs < timeMs));
    if (settings && !archiverError && earlier !== undefined && earlier === lastPoint(windows)) {
      return <Loading label="Waiting for the next restore point" />;
    }
    return (
      <Notice tone="warn">
        No restorable window covers this time{!settings && ", and continuous backup is disabled"}.{" "}
        {earlier === undefined
          ? "Restore the keys from an earlier backup instead."
          : `The last restore point before it is ${exactTimestamp(earlier)}, which lacks later writes.`}
      </Notice>
    );
  }
  return (
    <>
      {targetError && (
        <Notice tone="warn">
          It is unknown whether this time can be restored, because the restore points cannot be
          listed: {targetError}
        </Notice>
      )}
      <Snippet
        text={restoreCommand(
          list.value,
          `--at=${exactTimestamp(timeMs)}`,
          scope,
          "--existing=keep",
          "--dry-run",
        )}
        label="Copy the undo command"
      />
      <p>
        The command shows what would change. Run it again without{" "}
        <code class="backup-option">--dry-run</code> to restore the missing keys from the last
        restore point before the delete. Existing keys are kept, and leased keys are not restored.
      </p>
      <small>
        Run it on a machine that can read the target{list.value.encrypted && " and the key file"}.
      </small>
    </>
  );
}
