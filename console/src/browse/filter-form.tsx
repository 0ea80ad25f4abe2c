// The form that adds or edits one field test.

import { useId, useRef, useState } from "preact/hooks";

import { visible } from "../text.js";
import { Button, Field, Tabs, useFocus } from "../ui/index.js";
import { formatPath, PATH_HELP, parsePath, type Suggestions, unquoted } from "./fields.js";
import {
  formatTest,
  inferType,
  isArray,
  isUnary,
  type Operator,
  operandOf,
  parseList,
  parseTest,
  type Test,
  takesList,
  testsElements,
  typeOf,
  type ValueType,
} from "./filter.js";
import { JsonText } from "./json-text.js";
import { type SampleProps, useSuggestions } from "./suggestions.js";

const OPERATORS: Record<Operator, string> = {
  "=": "=",
  "!=": "≠",
  "<": "<",
  "<=": "≤",
  ">": ">",
  ">=": "≥",
  contains: "contains",
  "contains-any": "contains any",
  in: "in",
  exists: "exists",
  "!exists": "is missing",
};

const TYPES = [
  { id: "string", label: "Text" },
  { id: "number", label: "Number" },
  { id: "json", label: "JSON" },
] as const;

const VALUE_HINTS: Partial<Record<Operator, string>> = {
  contains: "A whole element of the array, not a part of one.",
  "contains-any": "Words such as gift, rush, or a JSON array.",
  in: "Words such as open, paid, or a JSON array.",
};

const OFFERED_MAX = 24;

export function TestText({ test }: { test: Test }) {
  return (
    <code class="truncate">
      {visible(formatPath(test.path))} {OPERATORS[test.operator]} <JsonText text={test.operand} />
    </code>
  );
}

/** Explains a test of an array that would match fewer documents than the user probably expects. */
function arrayHint(fields: Suggestions, { path, operator, operand }: Test): string | undefined {
  const samples = fields.get(formatPath(path));
  const inArray = path.some((_, end) => fields.get(formatPath(path.slice(0, end)))?.elements);
  if (inArray) {
    return "A path into an array, such as items.0, tests one position. To test all elements, use the array itself with “contains”.";
  }

  const testsWhole = !testsElements(operator) && !isUnary(operator);
  return samples?.elements && testsWhole && (operator === "in" || !isArray(operand))
    ? "This field is an array. To test its elements, use “contains”."
    : undefined;
}

/** Returns what a user would type for a JSON value. */
function inputOf(json: string): string {
  const bare = unquoted(json);
  return bare && bare === visible(bare) && operandOf(bare, "string") === json ? bare : json;
}

function valueProblem(operator: Operator, input: string, type: ValueType): string | undefined {
  const operand = operandOf(input, type);
  if (takesList(operator)) {
    return parseList(input.trim())
      ? undefined
      : 'Enter a JSON array, such as ["open", "on hold"], or words separated by commas.';
  }
  if (input.trim() === "") {
    return 'Enter a value, or "" for empty text.';
  }
  if (operand === undefined) {
    return type === "number"
      ? "Enter a number, such as 42 or -1.5."
      : "Enter JSON, such as true, null or [1].";
  }
  return /[<>]/.test(operator) && typeOf(operand) === "json"
    ? "Only numbers and text have an order."
    : undefined;
}

interface FormProps extends SampleProps {
  readonly initial: Test | undefined;
  onApply(test: string): void;
  onClose(): void;
}

export function FilterForm(props: FormProps) {
  const { initial, onApply, onClose } = props;
  const fields = useSuggestions(props);
  const [field, setField] = useState(initial ? formatPath(initial.path) : "");
  const [chosenOperator, setOperator] = useState(initial?.operator);
  const [input, setInput] = useState(inputOf(initial?.operand ?? ""));
  const [chosenType, setType] = useState(
    initial?.operand && !takesList(initial.operator) ? typeOf(initial.operand) : undefined,
  );
  const [submitted, setSubmitted] = useState(false);
  const fieldInput = useFocus<HTMLInputElement>();
  const valueInput = useRef<HTMLInputElement>(null);
  const id = useId();

  const names = [...fields.keys()].filter(
    (name) => !testsElements(chosenOperator) || fields.get(name)?.elements,
  );
  const path = parsePath(field.trim());
  const known = path && fields.get(formatPath(path));
  const operator = chosenOperator ?? (known?.elements ? "contains" : "=");
  const list = takesList(operator);
  const samples = testsElements(operator) ? known?.elements : known?.values;
  const type = chosenType ?? inferType(input || ([...(samples ?? [])][0] ?? ""), samples);
  const unary = isUnary(operator);
  const problem = unary ? undefined : valueProblem(operator, input, type);
  const parsed = list ? parseList(input.trim()) : operandOf(input, type);
  const operand = unary ? "" : (parsed ?? "");
  // A whole test, such as `age>=18`, may also be typed in place of the field.
  const test = path && !problem ? { path, operator, operand } : parseTest(field.trim());
  const draft = test ?? (path && { path, operator, operand });
  const hint = draft && arrayHint(fields, draft);
  const offered = names.filter(
    (name) => samples || name.toLowerCase().includes(field.trim().toLowerCase()),
  );
  const plain = { autocomplete: "off", autocapitalize: "off", spellcheck: false } as const;
  return (
    <form
      class="browse-filter card"
      aria-label="Filter by field"
      onKeyDown={({ key }) => key === "Escape" && onClose()}
      onSubmit={(event) => {
        event.preventDefault();
        setSubmitted(true);
        if (test) {
          onApply(formatTest(test));
        } else {
          (path ? valueInput : fieldInput).current?.focus();
        }
      }}
    >
      <div class="row browse-filter-inputs">
        <Field label="Field" error={submitted && !test && !path && PATH_HELP}>
          <input
            {...plain}
            ref={fieldInput}
            list={`${id}-fields`}
            placeholder="such as address.city"
            value={field}
            onInput={(event) => setField(event.currentTarget.value)}
          />
        </Field>
        <Field label="Operator">
          <select
            value={operator}
            onChange={(event) => setOperator(event.currentTarget.value as Operator)}
          >
            {(Object.keys(OPERATORS) as Operator[]).map((value) => (
              <option key={value} value={value}>
                {OPERATORS[value]}
              </option>
            ))}
          </select>
        </Field>
        {!unary && (
          <>
            <Field label="Value" hint={VALUE_HINTS[operator]} error={submitted && path && problem}>
              <input
                {...plain}
                ref={valueInput}
                list={list ? undefined : `${id}-values`}
                value={input}
                onInput={(event) => setInput(event.currentTarget.value)}
              />
            </Field>
            {!list && (
              <div class="field">
                <span aria-hidden="true">Compare as</span>
                <Tabs label="Compare as" tabs={TYPES} current={type} onSelect={setType} />
              </div>
            )}
          </>
        )}
      </div>
      {hint && <small role="status">{hint}</small>}
      <datalist id={`${id}-fields`}>
        {names.map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
      <datalist id={`${id}-values`}>
        {Array.from(samples ?? [], (json) => (
          <option key={json} value={inputOf(json)} />
        ))}
      </datalist>
      {offered.length > 0 && (
        <fieldset class="row browse-offered" aria-label="Suggestions">
          {offered.slice(0, OFFERED_MAX).map((name) => (
            <Button
              key={name}
              small
              aria-pressed={name === field}
              onClick={() => {
                setField(name);
                setType(undefined);
                if (fields.get(name)?.elements && !unary && !testsElements(operator)) {
                  setOperator(undefined);
                }
                valueInput.current?.focus();
              }}
            >
              <code class="truncate">{visible(name)}</code>
            </Button>
          ))}
          {offered.length > OFFERED_MAX && <small>Type to find more</small>}
        </fieldset>
      )}
      <div class="row">
        <Button type="submit" variant="primary">
          Apply filter
        </Button>
        <Button onClick={onClose}>Cancel</Button>
        {test && <TestText test={test} />}
      </div>
    </form>
  );
}
