// The dialog that shows what a save will change.

import type { ComponentChildren } from "preact";

import type { KvError } from "../api.js";
import { bytes, shortSpan } from "../text.js";
import { Button, Dialog, Failure, Notice } from "../ui/index.js";
import { Diff } from "./diff.js";
import { SizeWarning } from "./draft.js";
import { describeExpiry, LeaseWarning } from "./expiry.js";
import { contentOf, sizeOf } from "./layout.js";
import type { Library } from "./library.js";
import type { Write } from "./write.js";

interface ReviewProps {
  readonly library: Library;
  readonly write: Write;
  /** The label of the button that saves. */
  readonly confirm: string;
  readonly busy: boolean;
  readonly failure: KvError | undefined;
  readonly children: ComponentChildren;
  onSave(): void;
  onClose(): void;
}

function expiryChange({ base, expiry }: Write): string {
  if (expiry === "keep" && base.version > 0n) {
    return "Unchanged";
  }
  const after = typeof expiry === "number" ? `Expires in ${shortSpan(expiry)}` : describeExpiry({});
  return base.entry ? `${describeExpiry(base.entry)} → ${after}` : after;
}

export function Review(props: ReviewProps) {
  const { library, write, confirm, busy, failure, children, onSave, onClose } = props;
  const { entry, version } = write.base;
  const size = sizeOf(write.content);
  return (
    <Dialog
      wide
      title="Review changes"
      onClose={busy ? undefined : onClose}
      onSubmit={onSave}
      actions={
        <>
          <Button disabled={busy} onClick={onClose}>
            Keep editing
          </Button>
          <Button type="submit" variant="primary" busy={busy} autofocus>
            {confirm}
          </Button>
        </>
      }
    >
      {!entry && version > 0n && (
        <Notice tone="warn">This replaces a value that you may not read.</Notice>
      )}
      <Diff
        library={library}
        label="Your changes"
        before={contentOf(entry)}
        after={write.content}
      />
      <dl class="pairs">
        <dt>Size</dt>
        <dd>
          {entry && `${bytes(sizeOf(contentOf(entry)))} → `}
          {bytes(size)}
        </dd>
        <dt>Expiry</dt>
        <dd>
          {write.expiry === "keep" ? expiryChange(write) : <strong>{expiryChange(write)}</strong>}
        </dd>
      </dl>
      {write.expiry !== "keep" && (
        <LeaseWarning entry={entry}>
          Changing the expiry detaches the key, so it is no longer deleted when the lease ends.
        </LeaseWarning>
      )}
      {children}
      {failure ? <SaveFailure error={failure} /> : <SizeWarning size={size} />}
    </Dialog>
  );
}

/** Unlike reads, saves are not retried automatically, so transport errors need other advice. */
export function SaveFailure({ error }: { error: KvError | undefined }) {
  if (error?.kind === "outcome-unknown") {
    return (
      <Notice tone="bad">
        <p>
          <strong>The save was not confirmed, and may or may not have been applied.</strong>
        </p>
        <p>It is safe to try again, because the change is applied at most once.</p>
      </Notice>
    );
  }
  if (
    error?.reason === "" &&
    (error.kind === "unavailable" || error.kind === "deadline-exceeded")
  ) {
    return (
      <Notice tone="bad">The node is not responding. Your text is still here, so try again.</Notice>
    );
  }
  return <Failure error={error} />;
}
