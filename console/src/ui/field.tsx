import { type ComponentChildren, cloneElement, type VNode } from "preact";
import { useId, useLayoutEffect, useRef } from "preact/hooks";

interface FieldProps {
  readonly label: string;
  readonly hint?: ComponentChildren;
  /** Replaces the hint, and marks the control as invalid. */
  readonly error?: string | false | undefined;
  /** One `input`, `select` or `textarea`. For a checkbox, use `<label class="check">` instead. */
  readonly children: VNode;
}

/** A form control with its label. */
export function Field({ label, hint, error, children }: FieldProps) {
  const id = useId();
  const note = error || hint ? `${id}-note` : undefined;
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {cloneElement(children, { id, "aria-describedby": note, "aria-invalid": Boolean(error) })}
      {error ? (
        <small key="error" id={note} class="bad" role="alert">
          {error}
        </small>
      ) : (
        hint && <small id={note}>{hint}</small>
      )}
    </div>
  );
}

/** Focuses an element as soon as it is mounted, so that no keystroke is lost. */
export function useFocus<T extends HTMLElement>() {
  const element = useRef<T>(null);
  useLayoutEffect(() => element.current?.focus(), []);
  return element;
}
