// Modal dialogs. A dialog is open while it is mounted: `{open && <Dialog … />}`.

import { X } from "lucide";
import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";

import { useAction } from "../load.js";
import { Button } from "./button.js";
import { Field } from "./field.js";
import { Failure } from "./states.js";

interface DialogProps {
  readonly title: string;
  /** Called on Escape and by the close button. Without it, the dialog cannot be dismissed. */
  readonly onClose: (() => void) | undefined;
  /** The dialog is a form, which Enter or a button with `type="submit"` submits. */
  readonly onSubmit?: (() => void) | undefined;
  readonly actions?: ComponentChildren;
  readonly wide?: boolean | undefined;
  readonly children?: ComponentChildren;
}

/** Focuses its first control, or the one with `autofocus`, and restores the focus when it closes. */
export function Dialog({ title, onClose, onSubmit, actions, wide, children }: DialogProps) {
  const element = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const dialog = element.current;
    dialog?.showModal();
    return () => dialog?.close();
  }, []);
  return (
    <dialog
      ref={element}
      class={wide ? "dialog dialog-wide" : "dialog"}
      aria-labelledby={id}
      onCancel={(event) => {
        // A file input's `cancel` event bubbles up to here.
        if (event.target === event.currentTarget) {
          event.preventDefault();
          onClose?.();
        }
      }}
      // Browsers close a dialog on the second Escape, even if `cancel` is prevented.
      onClose={({ currentTarget }) => currentTarget.isConnected && currentTarget.showModal()}
    >
      <form
        class="stack"
        onSubmit={(event) => {
          event.preventDefault();
          event.stopPropagation();
          onSubmit?.();
        }}
      >
        <h2 id={id}>{title}</h2>
        {children}
        {actions && <div class="row dialog-actions">{actions}</div>}
      </form>
      {onClose && (
        <Button
          class="dialog-close"
          variant="ghost"
          small
          icon={X}
          label="Dismiss"
          onClick={() => onClose()}
        />
      )}
    </dialog>
  );
}

interface ConfirmProps {
  readonly title: string;
  /** The label of the button that runs the action, such as "Delete". */
  readonly confirm: string;
  /** The dialog closes if the action succeeds, and shows the error if it throws. */
  readonly action: () => Promise<unknown>;
  readonly onClose: () => void;
  readonly danger?: boolean | undefined;
  /** Text that the user must type first. */
  readonly typed?: string | undefined;
  readonly disabled?: boolean | undefined;
  readonly wide?: boolean | undefined;
  readonly children?: ComponentChildren;
}

/** Asks for confirmation, or for the input of a small form, and then runs an action. */
export function ConfirmDialog(props: ConfirmProps) {
  const { title, confirm, action, onClose, danger, typed, disabled, wide, children } = props;
  const [text, setText] = useState("");
  const { run, busy, failure } = useAction(() => action().then(() => onClose()));
  const ready = !disabled && (!typed || text === typed);
  return (
    <Dialog
      title={title}
      wide={wide}
      onClose={busy ? undefined : onClose}
      onSubmit={ready ? run : undefined}
      actions={
        <>
          <Button disabled={busy} onClick={() => onClose()}>
            Cancel
          </Button>
          <Button
            type="submit"
            variant={danger ? "danger" : "primary"}
            busy={busy}
            disabled={!ready}
          >
            {confirm}
          </Button>
        </>
      }
    >
      {children}
      {typed && (
        <Field label={`Type ${typed} to confirm`}>
          <input
            autocomplete="off"
            autocapitalize="off"
            spellcheck={false}
            value={text}
            onInput={(event) => setText(event.currentTarget.value)}
          />
        </Field>
      )}
      <Failure error={failure} />
    </Dialog>
  );
}
