// Shows one document, with actions to edit and delete it.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";

import { type Entry, errorOf, type KvError, kv } from "../api.js";
import { drafts, Editor } from "../editor.js";
import { useLoaded } from "../load.js";
import { useShardOf } from "../observed.js";
import { Failure, Folders, type PageProps, Shell, Title } from "../parts.js";
import { address, go } from "../route.js";
import { bytes, span, visible } from "../text.js";
import { Content, sizeOf } from "../value.js";
import type { Cluster } from "../verdict.js";

const LOOK_MS = 3_000;

export function Document({ route, view }: PageProps) {
  const key = route.field("key");
  const [editing, setEditing] = useState(drafts.has(key));
  const [deleting, setDeleting] = useState(false);
  const [saved, setSaved] = useState("");
  const { value, failure, again } = useLoaded(async (signal) => ({
    entry: await kv.get(key, { signal }),
  }));
  const entry = value?.entry;
  useChanges(entry, !editing && !deleting, again);
  const done = (version: bigint | undefined): void => {
    setEditing(false);
    setSaved(version === undefined ? "" : `Saved as version ${version}.`);
    again();
    // The field that had the focus is gone.
    document.querySelector("h1")?.focus();
  };
  return (
    <>
      <Folders of={key} />
      <Title text={visible(key)} />
      {failure && <Failure error={failure} />}
      {value === undefined && failure === undefined && <p>Loading…</p>}
      {entry && <Facts entry={entry} cluster={view.cluster} />}
      <p role="status">{saved}</p>
      {editing && (value !== undefined || drafts.has(key)) ? (
        <Editor name={key} base={entry} done={done} />
      ) : (
        <>
          {entry && (
            <>
              <p class="actions">
                {entry.text !== undefined && (
                  <button type="button" class="main" onClick={() => setEditing(true)}>
                    Edit
                  </button>
                )}
                <button type="button" onClick={() => setDeleting(true)}>
                  Delete…
                </button>
              </p>
              <Content entry={entry} />
              {deleting && (
                <Deletion entry={entry} close={() => setDeleting(false)} again={again} />
              )}
            </>
          )}
          {value !== undefined && entry === undefined && (
            <p>
              There is no document under this key. <a href={address("new", { key })}>Create one</a>
            </p>
          )}
        </>
      )}
      <Shell command="get" argument={key} />
    </>
  );
}

/** Calls `changed` when another client writes or deletes the displayed document. */
function useChanges(entry: Entry | undefined, shown: boolean, changed: () => void): void {
  useEffect(() => {
    const look = async (): Promise<void> => {
      if (entry === undefined || !shown || document.hidden) {
        return;
      }
      const { key, version } = entry;
      const first = await kv.range({ prefix: key, limit: 1, pageSize: 1, keysOnly: true }).next();
      if (first.value?.key !== key || first.value.version !== version) {
        changed();
      }
    };
    // Ignore errors, because the next poll follows soon.
    const timer = setInterval(() => void look().catch(() => undefined), LOOK_MS);
    return () => clearInterval(timer);
  }, [entry, shown]);
}

function expiryOf({ ttl, lease }: Entry): string {
  if (lease !== undefined) {
    return `Expires with lease ${lease}`;
  }
  return ttl === undefined ? "Does not expire" : `Expires in ${span(ttl)}`;
}

function Facts({ entry, cluster }: { entry: Entry; cluster: Cluster | undefined }) {
  const number = useShardOf(entry.key);
  const shard = number === undefined ? undefined : cluster?.shards[number];
  return (
    <ul class="facts">
      {shard && (
        <li>
          In <a href={address("shards", { shard: `${shard.id}` })}>shard {shard.id}</a>, led by{" "}
          {shard.leader ? (
            <a href={address("node", { id: shard.leader })}>{shard.leader}</a>
          ) : (
            "no node now"
          )}
        </li>
      )}
      <li>Version {`${entry.version}`}</li>
      <li>{bytes(sizeOf(entry))}</li>
      <li>{expiryOf(entry)}</li>
    </ul>
  );
}

/** Asks for confirmation, and deletes only the version that was shown. */
function Deletion({ entry, close, again }: { entry: Entry; close: () => void; again: () => void }) {
  const [failure, setFailure] = useState<KvError>();
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current?.showModal(), []);
  const remove = async (): Promise<void> => {
    try {
      await kv.delete(entry.key, { ifVersion: entry.version });
      if (dialog.current) {
        const prefix = entry.key.slice(0, entry.key.lastIndexOf("/") + 1);
        go(address("keys", { prefix }), true);
      }
    } catch (thrown) {
      const error = errorOf(thrown);
      setFailure(error);
      if (error.kind === "version-mismatch") {
        again();
      }
    }
  };
  return (
    <dialog ref={dialog} onClose={close} aria-labelledby="deletion">
      <h2 id="deletion">Delete {visible(entry.key)}?</h2>
      {failure?.kind === "version-mismatch" ? (
        <p role="alert">
          The document has changed, so it was not deleted. The page now shows the new text.
        </p>
      ) : (
        <p>This cannot be undone.</p>
      )}
      {failure && failure.kind !== "version-mismatch" && <Failure error={failure} />}
      <p class="actions">
        <button type="button" onClick={() => dialog.current?.close()}>
          Keep it
        </button>
        <button type="button" class="danger" onClick={remove}>
          Delete it
        </button>
      </p>
    </dialog>
  );
}
