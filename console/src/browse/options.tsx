// The choice of a query's sort fields, collations and index.

import { useId, useState } from "preact/hooks";

import { queryService } from "../api.js";
import { FIELDS_MAX, fieldName } from "../indexes/definition.js";
import { useLoaded } from "../load.js";
import { matchesPattern } from "../pattern.js";
import { visible } from "../text.js";
import { Button, Failure, Field } from "../ui/index.js";
import { formatPath, PATH_HELP, parsePath } from "./fields.js";
import {
  type Collation,
  type ControlProps,
  collatableFields,
  FIRST_PAGE,
  withSortField,
} from "./params.js";
import { TIMEOUT_MS } from "./source.js";
import { type SampleProps, useSuggestions } from "./suggestions.js";

export function QueryOptions(props: ControlProps & SampleProps) {
  return (
    <div class="browse-columns browse-options">
      <SortChoice {...props} />
      <CollationChoice {...props} collation="ignoreCase" legend="Ignore case in" />
      <CollationChoice {...props} collation="asTime" legend="Compare as time" />
      <IndexChoice {...props} />
    </div>
  );
}

function SortChoice(props: ControlProps & SampleProps) {
  const { params, change } = props;
  // All arrays sort as equal.
  const sortable = [...useSuggestions(props)].filter(([, { elements }]) => !elements);
  const [text, setText] = useState("");
  const [problem, setProblem] = useState("");
  const id = useId();

  const add = (descending: boolean): void => {
    const path = parsePath(text.trim());
    const sort = path && withSortField(params.sort, { field: formatPath(path), descending });
    if (!sort || sort.length > FIELDS_MAX) {
      setProblem(sort ? `A sort has at most ${FIELDS_MAX} fields.` : PATH_HELP);
      return;
    }

    setProblem("");
    setText("");
    change({ ...FIRST_PAGE, sort });
  };
  return (
    <form
      class="browse-columns"
      onSubmit={(event) => {
        event.preventDefault();
        add(false);
      }}
    >
      <Field label={params.sort.length > 0 ? "Then sort by" : "Sort by"} error={problem}>
        <input
          list={id}
          placeholder="such as address.city"
          autocapitalize="off"
          value={text}
          onInput={(event) => setText(event.currentTarget.value)}
        />
      </Field>
      <datalist id={id}>
        {sortable.map(([name]) => (
          <option key={name} value={name} />
        ))}
      </datalist>
      <div class="row">
        <Button small type="submit">
          Add ascending
        </Button>
        <Button small onClick={() => add(true)}>
          Add descending
        </Button>
      </div>
    </form>
  );
}

function CollationChoice(props: ControlProps & { collation: Collation; legend: string }) {
  const { params, change, collation, legend } = props;
  const fields = collatableFields(params, collation);
  const choose = (field: string, chosen: boolean): void => {
    const without = (list: readonly string[]) => list.filter((other) => other !== field);
    const next = { ignoreCase: without(params.ignoreCase), asTime: without(params.asTime) };
    if (chosen) {
      next[collation].push(field);
    }
    change({ ...FIRST_PAGE, ...next });
  };
  return (
    <fieldset>
      <legend>{legend}</legend>
      {fields.length === 0 && <small>Filter or sort by a field first.</small>}
      {fields.map((field) => (
        <label key={field} class="check">
          <input
            type="checkbox"
            checked={params[collation].includes(field)}
            onChange={(event) => choose(field, event.currentTarget.checked)}
          />
          <code class="truncate">{visible(field)}</code>
        </label>
      ))}
    </fieldset>
  );
}

/** Offers every index with keys in this folder. The server decides whether it can serve the query. */
function IndexChoice({ params: { prefix, index }, change }: ControlProps) {
  const { value, failure } = useLoaded((signal) =>
    queryService.listIndexes({}, { signal, timeoutMs: TIMEOUT_MS }),
  );

  const labels = new Map([["", "Automatic"]]);
  for (const other of value?.indexes ?? []) {
    const overlaps = prefix.startsWith(other.prefix) || other.prefix.startsWith(prefix);
    if (other.pattern ? matchesPattern(prefix, other.pattern, other.delimiter) : overlaps) {
      labels.set(other.name, `${other.name}: ${other.fields.map(fieldName).join(", ")}`);
    }
  }
  labels.set(index, labels.get(index) ?? index);

  return (
    <>
      <Field label="Index">
        <select
          value={index}
          onChange={(event) => change({ ...FIRST_PAGE, index: event.currentTarget.value })}
        >
          {Array.from(labels, ([name, label]) => (
            <option key={name} value={name}>
              {visible(label)}
            </option>
          ))}
        </select>
      </Field>
      <Failure error={failure} />
    </>
  );
}
