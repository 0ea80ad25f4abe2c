// The choice of the fields to total, and of the field to group by.

import { useId, useLayoutEffect, useState } from "preact/hooks";

import { formatPath, PATH_HELP, parsePath } from "../browse/fields.js";
import { typeOf } from "../browse/filter.js";
import type { ControlProps } from "../browse/params.js";
import { type SampleProps, useSuggestions } from "../browse/suggestions.js";
import { cliExpression, parsePaths } from "../indexes/expression.js";
import { Button, Field } from "../ui/index.js";

const FIELDS_MAX = 8;

/** Returns `undefined` if the text is invalid, or has too many fields. */
function parseFields(text: string): string[] | undefined {
  const fields = parsePaths(text)?.map(formatPath);
  return fields && fields.length <= FIELDS_MAX ? fields : undefined;
}

function listItem(field: string): string {
  const path = parsePath(field);
  return path ? cliExpression({ path }) : field;
}

export function TotalsForm(props: ControlProps & SampleProps) {
  const { params, change } = props;
  const applied = params.totalFields.map(listItem).join(", ");
  const [fieldsText, setFields] = useState(applied);
  const [groupText, setGroup] = useState(params.groupBy);
  const [submitted, setSubmitted] = useState(false);
  useLayoutEffect(() => setFields(applied), [applied]);
  useLayoutEffect(() => setGroup(params.groupBy), [params.groupBy]);

  const id = useId();
  const scalars = [...useSuggestions(props)].filter(([, { elements }]) => !elements);
  const numbers = scalars.filter(([, { values }]) => [...values].map(typeOf).includes("number"));

  const totalFields = parseFields(fieldsText);
  const groupBy = groupText.trim();
  const badGroup = groupBy !== "" && !parsePath(groupBy);
  const submit = (event: Event): void => {
    event.preventDefault();
    setSubmitted(true);
    if (totalFields && !badGroup) {
      change({ totalFields, groupBy });
    }
  };

  const plain = { autocomplete: "off", autocapitalize: "off", spellcheck: false } as const;
  return (
    <form class="row totals-form" onSubmit={submit}>
      <Field
        label="Fields to total"
        error={
          submitted &&
          !totalFields &&
          `Enter up to ${FIELDS_MAX} fields separated by commas, such as total, tax.`
        }
      >
        <input
          {...plain}
          list={`${id}-numbers`}
          placeholder="such as total, tax"
          value={fieldsText}
          onInput={(event) => setFields(event.currentTarget.value)}
        />
      </Field>
      <Field label="Group by (optional)" error={submitted && badGroup && PATH_HELP}>
        <input
          {...plain}
          list={`${id}-scalars`}
          placeholder="such as status"
          value={groupText}
          onInput={(event) => setGroup(event.currentTarget.value)}
        />
      </Field>
      <Button type="submit" variant="primary">
        Compute
      </Button>
      {Object.entries({ numbers, scalars }).map(([list, fields]) => (
        <datalist key={list} id={`${id}-${list}`}>
          {fields.map(([name]) => (
            <option key={name} value={listItem(name)} />
          ))}
        </datalist>
      ))}
    </form>
  );
}
