// A labelled input for a key, a prefix or a number.

import type { ComponentProps } from "preact";

import { Field } from "./field.js";

interface InputProps extends Omit<ComponentProps<typeof Field>, "children"> {
  readonly value: string;
  readonly readOnly?: boolean;
  onChange(value: string): void;
}

export function Input({ value, readOnly, onChange, ...field }: InputProps) {
  return (
    <Field {...field}>
      <input
        class="mono"
        autocomplete="off"
        autocapitalize="off"
        spellcheck={false}
        value={value}
        readOnly={readOnly}
        onInput={({ currentTarget }) => onChange(currentTarget.value)}
      />
    </Field>
  );
}
