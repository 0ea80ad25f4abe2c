// Rolls one key back. The write is conditional on the value that the dialog's diff starts from.

import { useMemo, useState } from "preact/hooks";

import type { KeyVersion } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { type Entry, errorOf, kv } from "../api.js";
import { Diff } from "../document/diff.js";
import {
  describeExpiry,
  ExpiryFields,
  type ExpiryInput,
  inheritedExpiry,
  LeaseWarning,
  parseExpiry,
} from "../document/expiry.js";
import { contentOf } from "../document/layout.js";
import { WithLibrary } from "../document/library.js";
import { baseOf, newRequestId } from "../document/write.js";
import { useAction, useLoaded } from "../load.js";
import { address } from "../route.js";
import { exactTimestamp, timestamp, visible, visibleKey } from "../text.js";
import { Button, Dialog, Failure, Loading, Notice, toast } from "../ui/index.js";
import { CommentField, commentError, commentOf } from "./comment.js";
import { lifetimeOf, versionContent } from "./model.js";
import { withdrawUndo } from "./undo-offer.js";
import { historyClient, noteHistoryEdit, readVersion } from "./versions.js";

export interface RollbackIntent {
  readonly name: string;
  /** The version to restore. 0 deletes the key. */
  readonly to: bigint;
  /** The version that the user last saw, or 0 if the key was absent. */
  readonly seen: bigint;
  /** Version `to` as it was last read. A history recorded below cluster version 7 lacks the TTL of a Touch. */
  readonly original?: Entry | undefined;
  /** The time just before the change. With it, the dialog offers to widen the rollback to a prefix. */
  readonly beforeMs?: bigint;
}

interface RollbackProps extends RollbackIntent {
  onDone?(): void;
  onClose(): void;
}

async function readSides({ name, to, seen }: RollbackIntent, signal: AbortSignal) {
  const [current, target] = await Promise.all([
    kv.get(name, { signal }),
    readVersion(name, to, signal),
  ]);
  const ifVersion = current?.version ?? 0n;
  const unseen = ifVersion === seen ? undefined : await readVersion(name, ifVersion, signal);
  return { current, target, ifVersion, unseen };
}

export function RollbackDialog(props: RollbackProps) {
  const { name, to, seen, original, beforeMs, onDone, onClose } = props;
  const [mismatches, setMismatches] = useState(0);
  const sides = useLoaded((signal) => readSides(props, signal), [mismatches]);
  const { current, target: recorded, unseen, ifVersion = seen } = sides.value ?? {};
  const deletes = to === 0n || recorded?.deleted === true;
  const target = deletes ? undefined : recorded;
  const conflict = mismatches > 0 || ifVersion !== seen;
  const possible = (deletes ? current : target) !== undefined;

  const [chosenExpiry, setExpiry] = useState<ExpiryInput>();
  const lifetime = target && lifetimeOf(target);
  const sameLease = lifetime?.lease !== undefined && lifetime.lease === current?.lease;
  const restored = target?.touchedTtl === undefined ? (original ?? lifetime) : lifetime;
  const expiryInput = chosenExpiry ?? inheritedExpiry(sameLease ? undefined : restored);
  const expiry = parseExpiry(expiryInput);
  const keepsLease = sameLease && expiry === "keep";

  const [comment, setComment] = useState("");
  const [submitted, setSubmitted] = useState(false);
  const requestId = useMemo(newRequestId, [mismatches, expiry, comment]);
  const { run, busy, failure } = useAction(async () => {
    const ttl = keepsLease ? undefined : typeof expiry === "number" ? expiry : 0;
    const options = { ifVersion, requestId, comment: commentOf(comment) };
    try {
      if (deletes) {
        await kv.delete(name, options);
        toast("Document deleted");
      } else {
        const version = await historyClient.rollback(name, to, { ...options, ttl });
        toast(`Restored version ${to} as version ${version}`);
      }
    } catch (thrown) {
      if (errorOf(thrown).kind !== "version-mismatch") {
        throw thrown;
      }
      setExpiry(expiry === "keep" ? undefined : chosenExpiry);
      return setMismatches(mismatches + 1);
    }

    onClose();
    onDone?.();
    withdrawUndo();
    noteHistoryEdit();
  });
  const submit = (): void => {
    setSubmitted(true);
    if (possible && expiry !== undefined && !commentError(comment)) {
      void run();
    }
  };

  const verb = deletes ? "Delete" : ifVersion ? "Roll back" : "Restore";
  const overwrites = conflict && current;
  return (
    <Dialog
      wide
      title={deletes ? "Delete the new document?" : `Return to version ${to}?`}
      onClose={busy ? undefined : onClose}
      onSubmit={submit}
      actions={
        <>
          <Button disabled={busy} onClick={onClose}>
            Cancel
          </Button>
          <Button
            type="submit"
            variant={overwrites || deletes ? "danger" : "primary"}
            busy={busy}
            disabled={!possible}
            // A double click must not confirm the conflict that its first click revealed.
            onClick={(event) => event.detail > 1 && event.preventDefault()}
          >
            {overwrites ? `${deletes ? "Delete" : "Overwrite"} version ${ifVersion}` : verb}
          </Button>
        </>
      }
    >
      <p class="wrap">
        This adds a version to the history of <code>{visibleKey(name)}</code>, and changes no other
        key.
        {beforeMs !== undefined && (
          <>
            {" "}
            <a
              href={address("history", {
                tab: "rollback",
                prefix: name,
                at: exactTimestamp(beforeMs),
              })}
            >
              Widen to a prefix…
            </a>
          </>
        )}
      </p>
      <Failure error={sides.failure} retry={sides.again} />
      {!sides.value && !sides.failure && <Loading />}
      {sides.value && conflict && <UnseenChange exists={current !== undefined} change={unseen} />}
      {sides.value && !deletes && !target && (
        <Notice tone="bad">
          The history does not have version {String(to)}. It may have been trimmed or purged.
        </Notice>
      )}
      {possible && (
        <>
          <WithLibrary>
            {(library) => (
              <Diff
                library={library}
                label="Changes of the rollback"
                before={contentOf(current)}
                after={versionContent(target)}
              />
            )}
          </WithLibrary>
          <LeaseWarning entry={current}>
            {keepsLease
              ? "A rollback changes its version, which a lock holder uses as its fencing token."
              : "This rollback detaches the key from the lease."}
          </LeaseWarning>
          {lifetime?.lease !== undefined && !sameLease && (
            <Notice tone="warn">
              This version had a lease, which a rollback does not attach again. Choose an expiry.
            </Notice>
          )}
          {target && (
            <ExpiryFields
              base={baseOf(sameLease ? current : undefined)}
              value={expiryInput}
              showError={submitted}
              onChange={setExpiry}
            />
          )}
          {target && expiry !== undefined && !keepsLease && (
            <small>
              After the rollback:{" "}
              {describeExpiry(typeof expiry === "number" ? { ttl: expiry } : {})}
            </small>
          )}
          {target && current?.ttl !== undefined && (
            <small>Before the rollback: {describeExpiry(current)}</small>
          )}
          <CommentField value={comment} readOnly={busy} onChange={setComment} />
        </>
      )}
      <Failure error={failure} />
    </Dialog>
  );
}

function UnseenChange({ exists, change }: { exists: boolean; change: KeyVersion | undefined }) {
  return (
    <Notice tone="bad">
      <p>
        <strong>
          {exists ? "The document has changed" : "The document was deleted or expired"} since you
          last saw it.
        </strong>{" "}
        {exists && "The difference below starts from its new value."}
      </p>
      {change && (
        <p>
          Version {String(change.version)} was written{change.user && ` by ${visible(change.user)}`}{" "}
          at {timestamp(change.timeMs)}
          {change.comment ? `: ${visible(change.comment)}` : "."}
        </p>
      )}
    </Notice>
  );
}
