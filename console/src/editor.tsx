// Edits or creates a document. A save is conditional on the version that was read. On a conflict,
// the editor shows both texts and lets the user decide.

import { useLayoutEffect, useRef, useState } from "preact/hooks";

import { type Entry, errorOf, KvError, kv } from "./api.js";
import { changes, indented, withLineEnds } from "./json.js";
import { Failure, useFocus } from "./parts.js";
import { seconds, shortSpan } from "./text.js";
import { Bytes, Scrolled } from "./value.js";

/** An unsaved edit. */
interface Draft {
  /** The document that was read. `undefined`: there was none. */
  readonly base: Entry | undefined;
  readonly read: number;
  key: string;
  text: string;
  expires: string;
}

/** Drafts by key. They outlive their page, so that navigating within the console loses no edits. */
export const drafts = new Map<string, Draft>();

addEventListener("beforeunload", (event) => {
  if (drafts.size > 0) {
    event.preventDefault();
  }
});

/** A write in flight. Resending it unchanged applies it only once. */
interface Attempt {
  readonly key: string;
  readonly text: string;
  readonly expires: string;
  readonly options: Lifetime & { ifVersion: bigint; requestId: string };
}

interface Lifetime {
  ttl?: number;
  lease?: bigint;
}

interface Props {
  /** The key. If empty, the editor prompts for it. */
  readonly name: string;
  readonly base: Entry | undefined;
  /** Gets the new version, or `undefined` when nothing was saved. */
  done(version: bigint | undefined, key: string): void;
  /** For a new document, the initial key prefix. */
  readonly folder?: string;
}

function begin(key: string, base: Entry | undefined): Draft {
  const expires = base?.ttl === undefined ? "" : shortSpan(base.ttl);
  return { base, read: Date.now(), key, text: base?.text ?? "", expires };
}

/** Returns the lifetime to save. The expiry time or lease is kept unless the user changed the field. */
function lifetimeOf({ base, read, expires }: Draft, lease: bigint | undefined): Lifetime {
  if (expires.trim() === "") {
    return lease === undefined ? {} : { lease };
  }
  const ttl = seconds(expires);
  if (ttl === undefined || ttl === 0) {
    throw new KvError(
      "invalid-argument",
      "INVALID_ARGUMENT",
      "INVALID_TTL",
      `"${expires}" is not a valid duration.`,
    );
  }
  const kept = base?.ttl !== undefined && expires === shortSpan(base.ttl);
  return { ttl: kept ? Math.max(1, ttl - Math.floor((Date.now() - read) / 1000)) : ttl };
}

function randomId(): string {
  return [...crypto.getRandomValues(new Uint32Array(4))].map((part) => part.toString(16)).join("-");
}

export function Editor({ name, base, done, folder = "" }: Props) {
  const draft = useRef(drafts.get(name) ?? begin(name || folder, base)).current;
  const [, redraw] = useState(0);
  const [saving, setSaving] = useState(false);
  const [failure, setFailure] = useState<KvError>();
  /** The conflicting document, after a version mismatch. */
  const [other, setOther] = useState<{ entry: Entry | undefined }>();
  const lease = (other?.entry ?? draft.base)?.lease;
  const attempt = useRef<Attempt | undefined>(undefined);
  const form = useRef<HTMLFormElement>(null);
  const first = useFocus<HTMLInputElement & HTMLTextAreaElement>();

  useLayoutEffect(() => {
    // Place the caret after the folder for a new key, and at the start for an existing document.
    const caret = name === "" ? draft.key.length : 0;
    first.current?.setSelectionRange(caret, caret);
  }, []);

  const change = (part: Partial<Pick<Draft, "key" | "text" | "expires">>): void => {
    Object.assign(draft, part);
    drafts.set(name, draft);
    redraw((last) => last + 1);
  };
  const close = (version?: bigint): void => {
    drafts.delete(name);
    // The save may finish after the user has navigated away.
    if (form.current) {
      done(version, draft.key);
    }
  };
  const write = (): Attempt => {
    const { key, text, expires } = draft;
    const last = attempt.current;
    if (last?.key === key && last.text === text && last.expires === expires) {
      return last;
    }
    const ifVersion = (other ? other.entry : draft.base)?.version ?? 0n;
    return {
      key,
      text,
      expires,
      options: { ...lifetimeOf(draft, lease), ifVersion, requestId: randomId() },
    };
  };
  const save = async (): Promise<void> => {
    if (saving) {
      return;
    }
    setSaving(true);
    setFailure(undefined);
    try {
      attempt.current = write();
      const version = await kv.putText(
        draft.key,
        withLineEnds(draft.base?.text ?? "", draft.text),
        attempt.current.options,
      );
      close(version);
      return;
    } catch (thrown) {
      const error = errorOf(thrown);
      if (error.kind !== "outcome-unknown") {
        attempt.current = undefined;
      }
      if (error.kind === "version-mismatch") {
        await kv.get(draft.key).then(
          (entry) => setOther({ entry }),
          (again) => setFailure(errorOf(again)),
        );
      } else {
        setFailure(error);
      }
    }
    setSaving(false);
  };
  const onKeyDown = (event: KeyboardEvent): void => {
    if ((event.ctrlKey || event.metaKey) && (event.key === "s" || event.key === "Enter")) {
      event.preventDefault();
      void save();
    }
  };

  return (
    <form
      ref={form}
      class="editor"
      onKeyDown={onKeyDown}
      onSubmit={(event) => {
        event.preventDefault();
        void save();
      }}
    >
      {name === "" && (
        <label>
          Key
          <input
            ref={first}
            required
            readOnly={saving}
            value={draft.key}
            onInput={({ currentTarget }) => {
              change({ key: currentTarget.value });
              setOther(undefined);
            }}
          />
        </label>
      )}
      {other && <Conflict entry={other.entry} mine={draft.text} isNew={draft.base === undefined} />}
      <label>
        {other ? "Your text" : "Document, as JSON"}
        <textarea
          ref={name === "" ? null : first}
          rows={16}
          readOnly={saving}
          spellcheck={false}
          autocomplete="off"
          value={draft.text}
          onInput={({ currentTarget }) => change({ text: currentTarget.value })}
        />
      </label>
      <label>
        Expires in
        <input
          class="short"
          readOnly={saving}
          placeholder={lease === undefined ? "never" : "with its lease"}
          value={draft.expires}
          aria-describedby="times"
          onInput={({ currentTarget }) => change({ expires: currentTarget.value })}
        />
        <small id="times">
          for example 90s, 10m, 2h or 7d; leave empty{" "}
          {lease === undefined ? "for no expiry" : "to keep the lease"}
        </small>
      </label>
      {failure && <Failure error={failure} />}
      <p class="actions">
        <button type="submit" class="main" disabled={saving}>
          {saving ? "Saving…" : other ? "Overwrite with your text" : "Save"}
        </button>
        <button type="button" onClick={() => close()}>
          {other ? "Discard your text" : "Cancel"}
        </button>
        <button type="button" onClick={() => change({ text: indented(draft.text) })}>
          Indent
        </button>
        <small>Ctrl+S saves</small>
      </p>
    </form>
  );
}

/** Shows the version that another client saved, highlighting how it differs from the draft. */
function Conflict({
  entry,
  mine,
  isNew,
}: {
  entry: Entry | undefined;
  mine: string;
  isNew: boolean;
}) {
  const heading = useRef<HTMLHeadingElement>(null);
  useLayoutEffect(() => heading.current?.focus(), [entry]);
  if (entry === undefined) {
    return (
      <section class="conflict">
        <h2 ref={heading} tabIndex={-1}>
          This document was deleted while you were editing it
        </h2>
        <p>Save your text to create it again, or discard your text.</p>
      </section>
    );
  }
  return (
    <section class="conflict">
      <h2 ref={heading} tabIndex={-1}>
        {isNew
          ? "A document with this key already exists"
          : "This document changed while you were editing it"}
      </h2>
      <p>
        Nothing was overwritten. Parts that are missing from your text are highlighted. Edit your
        text if needed, then overwrite or discard.
      </p>
      <h3>Stored now (version {`${entry.version}`})</h3>
      {entry.raw ? (
        <Bytes data={entry.raw} />
      ) : (
        <Scrolled label="Stored now">
          {changes(entry.text ?? "", mine).map(({ text, changed }) =>
            changed ? <mark>{text}</mark> : text,
          )}
        </Scrolled>
      )}
    </section>
  );
}
