// Edits or creates a document: validate, review, write conditionally, and resolve any conflict.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { type Entry, errorOf, type KvError } from "../api.js";
import { CommentField, commentError, commentOf } from "../key-history/comment.js";
import { type Catalog, policyOf } from "../key-history/coverage.js";
import { offerUndo, withdrawUndo } from "../key-history/undo-offer.js";
import { etcdMode } from "../notation.js";
import { mayLeave, useNavigationGuard } from "../route.js";
import type { Session } from "../session.js";
import { listed, visibleKey } from "../text.js";
import { Button, Field, toast, useKeyInput } from "../ui/index.js";
import { Conflict } from "./conflict.js";
import { DraftEditor, useDraft } from "./draft.js";
import { ExpiryFields, inheritedExpiry, LeaseWarning, parseExpiry } from "./expiry.js";
import { contentOf } from "./layout.js";
import type { Library } from "./library.js";
import { Review, SaveFailure } from "./review.js";
import { SAVE_SHORTCUT, useSaveShortcut } from "./shortcut.js";
import { baseOf, currentBase, isTouch, type Write, Writer } from "./write.js";

interface FormProps {
  readonly library: Library;
  readonly session: Session;
  readonly catalog: Catalog | undefined;
  readonly initialKey: string;
  /** The document to edit. Without it, the form creates a document. */
  readonly entry?: Entry | undefined;
  /** The document to duplicate. */
  readonly template?: Entry | undefined;
  onSaved(key: string): void;
  onCancel(): void;
}

function keyError(key: string, session: Session): string | undefined {
  if (key === "") {
    return "Enter a key.";
  }
  return session.canWrite(key)
    ? undefined
    : `You may write only below ${listed(session.write.map(visibleKey))}`;
}

export function DocumentForm({
  library,
  session,
  catalog,
  initialKey,
  entry,
  template,
  onSaved,
  onCancel,
}: FormProps) {
  const form = useRef<HTMLFormElement>(null);
  const draft = useDraft(contentOf(entry ?? template));
  const [key, setKey] = useState(initialKey);
  const [initialExpiry] = useState(inheritedExpiry(template));
  const [chosenExpiry, setExpiry] = useState(initialExpiry);
  // The draft descends from `ancestor`, and a save replaces `base`. They differ during a conflict.
  const [ancestor, setAncestor] = useState(baseOf(entry));
  const [base, setBase] = useState(ancestor);
  const [review, setReview] = useState<Write>();
  const [comment, setComment] = useState("");
  const [submitted, setSubmitted] = useState(false);
  const [busy, setBusy] = useState(false);
  const [failure, setFailure] = useState<KvError>();
  const [writer] = useState(() => new Writer());
  const keyInput = useKeyInput(key, (typed) => {
    setKey(typed);
    setBase(ancestor);
  });

  const conflict = base !== ancestor;
  const exists = base.version > 0n;
  const covered = policyOf(catalog, key) !== undefined;
  const needsReview = entry !== undefined || exists;
  // A deleted key has no expiry to keep, but must not come back as a permanent key by default.
  const expiryInput =
    chosenExpiry.mode === "keep" && !exists ? inheritedExpiry(ancestor.entry) : chosenExpiry;
  const liftGuard = useNavigationGuard(
    draft.dirty || key !== initialKey || parseExpiry(chosenExpiry) !== parseExpiry(initialExpiry),
  );
  const focus = (selector: string): void =>
    form.current?.querySelector<HTMLElement>(selector)?.focus();
  useLayoutEffect(
    () => (entry && !draft.binary ? draft.editor.current?.focus() : focus("input, select")),
    [],
  );
  useLayoutEffect(withdrawUndo, []);

  const save = async (write: Write): Promise<void> => {
    try {
      const version = await writer.send({ ...write, comment: commentOf(comment) });
      toast(`Saved as ${etcdMode ? "revision" : "version"} ${version}`);
      liftGuard();
      // The save may finish after the user has left the page.
      if (form.current) {
        onSaved(write.key);
      }
      if (covered && session.canRead(write.key) && !isTouch(write)) {
        offerUndo({
          name: write.key,
          to: write.base.version,
          seen: version,
          original: write.base.entry,
        });
      }
    } catch (thrown) {
      const error = errorOf(thrown);
      if (error.kind !== "version-mismatch") {
        throw error;
      }
      setBase(await currentBase(write.key, error, session.canRead(write.key)));
      setReview(undefined);
    }
  };
  const validate = (): Write | undefined => {
    setSubmitted(true);
    const [content, expiry] = [draft.validate(), parseExpiry(expiryInput)];
    if (!entry && keyError(key, session)) {
      focus("[name=key]");
    } else if (expiry === undefined) {
      focus("[name=duration]");
    } else if (!conflict && !failure && expiry === "keep" && content === contentOf(base.entry)) {
      toast("There are no changes to save", "info");
    } else if (content !== undefined) {
      return { key, base, content, expiry };
    }
    return undefined;
  };
  const submit = async (): Promise<void> => {
    const write = busy ? undefined : (review ?? validate());
    if (!write) {
      return;
    }
    setFailure(undefined);
    if (!review && needsReview) {
      return setReview(write);
    }
    if (commentError(comment) && !isTouch(write)) {
      return;
    }
    setBusy(true);
    await save(write).catch((thrown) => setFailure(errorOf(thrown)));
    setBusy(false);
  };
  useSaveShortcut(form, submit);
  const cancel = (): void => {
    if (conflict || mayLeave()) {
      liftGuard();
      onCancel();
    }
  };

  // The retry of an unconfirmed save repeats its comment.
  const commentFixed =
    busy || (review ? writer.isUnresolved(review) : failure?.kind === "outcome-unknown");
  const commentField = (covered || comment !== "") && (
    <CommentField value={comment} readOnly={commentFixed} onChange={setComment} />
  );
  const conflictAction = exists ? "Overwrite with your text…" : "Create it again…";
  return (
    <div class="document-form">
      <form
        ref={form}
        class="stack"
        onSubmit={(event) => {
          event.preventDefault();
          void submit();
        }}
      >
        {!entry && (
          <Field
            label="Key"
            error={submitted && keyError(key, session)}
            hint={
              keyInput.value !== keyInput.value.trim() && "This key starts or ends with a space."
            }
          >
            <input
              name="key"
              class="mono"
              placeholder="users/1001"
              autocomplete="off"
              autocapitalize="off"
              spellcheck={false}
              readOnly={busy}
              {...keyInput}
            />
          </Field>
        )}
        {conflict && (
          <Conflict
            key={String(base.version)}
            library={library}
            ancestor={ancestor.entry}
            current={base}
            draft={draft}
            onMerged={() => {
              setAncestor(base);
              draft.editor.current?.focus();
              toast("Merged. Review the result and save it.", "info");
            }}
          />
        )}
        <LeaseWarning entry={base.entry}>
          Editing it changes its version, which a lock holder uses as its fencing token.
        </LeaseWarning>
        <DraftEditor library={library} draft={draft} readOnly={busy} />
        {!needsReview && commentField}
        {!review && <SaveFailure error={failure} />}
        <div class="row document-footer">
          <ExpiryFields
            base={base}
            value={expiryInput}
            showError={submitted}
            onChange={setExpiry}
          />
          <div class="row">
            <Button disabled={busy} onClick={cancel}>
              {conflict ? "Discard your text" : "Cancel"}
            </Button>
            <Button type="submit" variant={conflict && exists ? "danger" : "primary"} busy={busy}>
              {conflict ? conflictAction : entry ? "Review and save" : "Create"}
            </Button>
            <kbd>{SAVE_SHORTCUT}</kbd>
          </div>
        </div>
      </form>
      {review && (
        <Review
          library={library}
          write={review}
          confirm={
            writer.isUnresolved(review)
              ? "Try again"
              : conflict && exists
                ? `Overwrite version ${base.version}`
                : "Save"
          }
          busy={busy}
          failure={failure}
          onSave={submit}
          onClose={() => setReview(undefined)}
        >
          {!isTouch(review) && commentField}
        </Review>
      )}
    </div>
  );
}
