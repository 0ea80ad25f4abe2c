// The actions on a stored document.

import { Copy, CopyPlus, Download, Pencil, Trash2 } from "lucide";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { type Entry, errorOf, KvError, kv } from "../api.js";
import { listAddress } from "../browse/breadcrumbs.js";
import { download } from "../download.js";
import { CommentField, commentError, commentOf } from "../key-history/comment.js";
import { type Catalog, policyOf, Recovery } from "../key-history/coverage.js";
import { offerUndo } from "../key-history/undo-offer.js";
import { etcdMode, keyText, plainText } from "../notation.js";
import { address, go } from "../route.js";
import type { Session } from "../session.js";
import { visibleKey } from "../text.js";
import { Button, ConfirmDialog, copyText, toast } from "../ui/index.js";
import { LeaseWarning } from "./expiry.js";
import { hex } from "./hex.js";
import { newRequestId } from "./write.js";

function saveAsFile({ key, text, raw }: Entry): void {
  const name =
    keyText(key)
      .slice(-60)
      .match(/[\p{L}\p{N}]+/gu)
      ?.join("-") ?? "document";
  const extension = !raw ? "json" : plainText(raw) === undefined ? "bin" : "txt";
  download(new Blob([raw?.slice() ?? text ?? ""]), `${name}.${extension}`);
}

interface ActionsProps {
  readonly entry: Entry;
  readonly session: Session;
  onEdit(): void;
  onDelete(): void;
}

export function Actions({ entry, session, onEdit, onDelete }: ActionsProps) {
  const { key, raw, lease } = entry;
  const text = useMemo(() => entry.text ?? plainText(raw), [entry.text, raw]);
  const binary = text === undefined && raw;
  const editable = !binary || !etcdMode || lease !== undefined;
  const writable = session.canWrite(key);
  const copyKey = writable ? `${key}-copy` : session.write[0];
  return (
    <>
      {writable && editable && (
        <Button variant="primary" icon={Pencil} onClick={onEdit}>
          {binary ? "Change expiry" : "Edit"}
        </Button>
      )}
      <Button icon={Copy} onClick={() => copyText(binary ? hex(binary) : (text ?? ""))}>
        {binary ? "Copy as hex" : "Copy"}
      </Button>
      <Button icon={Download} onClick={() => saveAsFile(entry)}>
        Download
      </Button>
      {copyKey !== undefined && (
        <Button icon={CopyPlus} href={address("new", { key: copyKey, from: key })}>
          Duplicate
        </Button>
      )}
      {writable && (
        <Button variant="danger" icon={Trash2} onClick={onDelete}>
          Delete…
        </Button>
      )}
    </>
  );
}

interface DeleteProps {
  readonly entry: Entry;
  readonly catalog: Catalog | undefined;
  onClose(): void;
}

/** Deletes only the version that was shown when the dialog opened. */
export function DeleteDialog({ entry, catalog, onClose }: DeleteProps) {
  const covered = policyOf(catalog, entry.key) !== undefined;
  const [comment, setComment] = useState("");
  const [requestId] = useState(newRequestId);
  const [outdated, setOutdated] = useState(false);
  const open = useRef(true);
  useEffect(
    () => () => {
      open.current = false;
    },
    [],
  );
  const remove = async (): Promise<void> => {
    let deleted = false;
    try {
      deleted = await kv.delete(entry.key, {
        ifVersion: entry.version,
        requestId,
        comment: commentOf(comment),
      });
    } catch (thrown) {
      const { kind, code, reason, metadata } = errorOf(thrown);
      if (kind !== "version-mismatch") {
        throw thrown;
      }
      if (metadata.actual !== "0") {
        setOutdated(true);
        throw new KvError(
          kind,
          code,
          reason,
          "The document has changed, so it was not deleted. Cancel to see the new version.",
        );
      }
    }
    toast("Document deleted");
    if (open.current) {
      go(listAddress(entry.key), true);
    }
    if (covered && deleted) {
      offerUndo({ name: entry.key, to: entry.version, seen: 0n, original: entry });
    }
  };
  return (
    <ConfirmDialog
      danger
      title="Delete this document?"
      confirm="Delete"
      action={remove}
      disabled={outdated || commentError(comment) !== undefined}
      onClose={onClose}
    >
      <p class="wrap">
        <code>{visibleKey(entry.key)}</code> will be deleted.{" "}
        <Recovery catalog={catalog} name={entry.key} />
      </p>
      <LeaseWarning entry={entry}>
        Deleting it lets another client acquire the lock while the holder is still working.
      </LeaseWarning>
      {(covered || comment !== "") && <CommentField value={comment} onChange={setComment} />}
    </ConfirmDialog>
  );
}
