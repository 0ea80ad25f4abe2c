// The choice of fields that the table shows as columns.

import { useState } from "preact/hooks";

import { visible } from "../text.js";
import { Button, Field } from "../ui/index.js";
import { formatPath, PATH_HELP, parsePath } from "./fields.js";
import { type ControlProps, TERMS_MAX } from "./params.js";
import { type SampleProps, useSuggestions } from "./suggestions.js";

export function ColumnChoice(props: ControlProps & SampleProps) {
  const { columns } = props.params;
  const [listed, setListed] = useState(columns);
  const names = new Set([...useSuggestions(props).keys(), ...listed]);
  const [text, setText] = useState("");
  const [invalid, setInvalid] = useState(false);
  const full = columns.length >= TERMS_MAX;
  const show = (name: string, shown: boolean): void => {
    const others = columns.filter((other) => other !== name);
    setListed([...listed, name]);
    props.change({ columns: shown ? [...others, name] : others });
  };
  return (
    <form
      class="browse-columns"
      onSubmit={(event) => {
        event.preventDefault();
        const path = parsePath(text.trim());
        setInvalid(!path);
        if (path) {
          show(formatPath(path), true);
          setText("");
        }
      }}
    >
      <fieldset aria-label="Fields to show as columns">
        {Array.from(names, (name) => (
          <label key={name} class="check">
            <input
              type="checkbox"
              checked={columns.includes(name)}
              disabled={full && !columns.includes(name)}
              onChange={(event) => show(name, event.currentTarget.checked)}
            />
            <code class="truncate">{visible(name)}</code>
          </label>
        ))}
      </fieldset>
      <Field label="Another field" error={invalid && PATH_HELP}>
        <input
          placeholder="such as address.city"
          autocapitalize="off"
          value={text}
          onInput={(event) => setText(event.currentTarget.value)}
        />
      </Field>
      <div class="row">
        <Button small type="submit" disabled={full}>
          Add column
        </Button>
        <Button small variant="ghost" onClick={() => props.change({ columns: [] })}>
          Reset
        </Button>
      </div>
    </form>
  );
}
