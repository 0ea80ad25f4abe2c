// The choice between a key prefix, a key pattern and all keys.

import type { ComponentChildren } from "preact";

import { Notice } from "./states.js";
import { Tabs } from "./tabs.js";

const KINDS = [
  { id: "prefix", label: "Prefix" },
  { id: "pattern", label: "Pattern" },
];

interface ChoiceProps {
  readonly byPattern: boolean;
  readonly text: string;
  /** The input for `text`. */
  readonly children: ComponentChildren;
  onChange(byPattern: boolean): void;
}

/** Warns about a `*` in a prefix, which is legal but rarely intended. */
export function KeysChoice({ byPattern, text, children, onChange }: ChoiceProps) {
  return (
    <>
      <Tabs
        label="Select keys by"
        tabs={KINDS}
        current={byPattern ? "pattern" : "prefix"}
        onSelect={(kind) => onChange(kind === "pattern")}
      />
      {children}
      {!byPattern && text.includes("*") && (
        <Notice tone="warn">
          <p role="status">
            In a prefix, * matches only an asterisk. To match any segment, choose{" "}
            <strong>Pattern</strong>.
          </p>
        </Notice>
      )}
    </>
  );
}

interface AllKeysProps {
  readonly checked: boolean;
  onChange(checked: boolean): void;
}

/** Accompanies an empty prefix, which selects all keys only if the user says so. */
export function AllKeysChoice({ checked, onChange }: AllKeysProps) {
  return (
    <label class="check">
      <input
        type="checkbox"
        checked={checked}
        onChange={({ currentTarget }) => onChange(currentTarget.checked)}
      />
      All keys
    </label>
  );
}
