// The choice of the text that separates folder names in keys.

import { useState } from "preact/hooks";

import { nativeKey } from "../notation.js";
import { visibleKey } from "../text.js";
import { Button, Dialog, Field, Notice } from "../ui/index.js";
import { DELIMITERS, suggestDelimiter } from "./keys.js";
import { type ControlProps, FIRST_PAGE, rememberDelimiter } from "./params.js";

function choose({ change }: ControlProps, delimiter: string): void {
  rememberDelimiter(delimiter);
  change({ ...FIRST_PAGE, delimiter });
}

export function DelimiterChoice(props: ControlProps) {
  const { delimiter } = props.params;
  const [custom, setCustom] = useState<string>();
  const choices = [...new Set([...DELIMITERS, "", delimiter])];
  return (
    <div class="browse-delimiter">
      <Field label="Delimiter">
        <select
          value={delimiter}
          onChange={({ currentTarget }) => {
            const choice = choices[currentTarget.selectedIndex];
            return choice === undefined ? setCustom("") : choose(props, choice);
          }}
        >
          {choices.map((choice) => (
            <option key={choice} value={choice}>
              {visibleKey(choice) || "None"}
            </option>
          ))}
          <option>Custom…</option>
        </select>
      </Field>
      {custom !== undefined && (
        <Dialog
          title="Custom delimiter"
          onClose={() => setCustom(undefined)}
          onSubmit={() => {
            choose(props, nativeKey(custom));
            setCustom(undefined);
          }}
          actions={
            <Button type="submit" variant="primary">
              Apply
            </Button>
          }
        >
          <Field label="Text between folder names" hint="One or more characters, such as | or ::">
            <input
              required
              maxLength={32}
              value={custom}
              onInput={(event) => setCustom(event.currentTarget.value)}
            />
          </Field>
        </Dialog>
      )}
    </div>
  );
}

export function DelimiterHint(props: ControlProps & { keys: readonly string[] }) {
  const { prefix, delimiter } = props.params;
  const other = delimiter && suggestDelimiter(props.keys, prefix, delimiter);
  return other ? (
    <Notice
      actions={
        <Button small onClick={() => choose(props, other)}>
          Group by “{other}”
        </Button>
      }
    >
      These keys seem to use “{other}” as their delimiter.
    </Notice>
  ) : null;
}
