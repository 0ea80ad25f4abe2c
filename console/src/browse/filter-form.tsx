// The form that adds or edits one field test.

import { useId, useRef, useState } from "preact/hooks";

import { visible } from "../text.js";
import { Button, Field, Tabs, useFocus } from "../ui/index.js";
import { formatPath, PATH_HELP, parsePath, type Suggestions, unquoted } from "./fields.js";
import {
  formatTest,
  inferType,
  isArray,
  isMembership,
  isUnary,
  type Operator,
  operandOf,
  parseTest,
  type Test,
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
  contains: "An element of the array, not a substring.",
  in: 'A JSON array, such as ["open", "paid"].',
};

const OFFERED_MAX = 24;

export function TestText({ test }: { test: Test }) {
  return (
    <code class="truncate">
      {visible(formatPath(test.path))} {OPERATORS[test.operator]} <JsonText text={test.operand} />
    </code>
  );
}

/** Returns the array fields, each with the samples of its first element. */
function arraysOf(fields: Suggestions): Suggestions {
  const elements = [...fields].filter(([name]) => name.endsWith(".0"));
  return new Map(elements.map(([name, samples]) => [name.slice(0, -".0".length), samples]));
}

/** Returns what a user would type for a JSON value. */
function inputOf(json: string): string {
  const bare = unquoted(json);
  return bare && bare === visible(bare) && operandOf(bare, "string") === json ? bare : json;
}

function valueProblem(operator: Operator, input: string, type: ValueType): string | undefined {
  const operand = operandOf(input, type);
  if (operator === "in") {
    return isArray(input.trim()) ? undefined : 'Enter a JSON array, such as ["open", "paid"].';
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
  const scalars = useSuggestions(props);
  const [field, setField] = useState(initial ? formatPath(initial.path) : "");
  const [operator, setOperator] = useState(initial?.operator ?? "=");
  const [input, setInput] = useState(inputOf(initial?.operand ?? ""));
  const [chosenType, setType] = useState(
    initial?.operand && initial.operator !== "in" ? typeOf(initial.operand) : undefined,
  );
  const [submitted, setSubmitted] = useState(false);
  const fieldInput = useFocus<HTMLInputElement>();
  const valueInput = useRef<HTMLInputElement>(null);
  const id = useId();

  const suggestions = operator === "contains" ? arraysOf(scalars) : scalars;
  const operators = (Object.keys(OPERATORS) as Operator[]).filter(
    (other) => props.folders.source.indexes || !isMembership(other),
  );
  const list = operator === "in";
  const path = parsePath(field.trim());
  const samples = path && suggestions.get(formatPath(path));
  const type = chosenType ?? inferType(input || ([...(samples ?? [])][0] ?? ""), samples);
  const unary = isUnary(operator);
  const problem = unary ? undefined : valueProblem(operator, input, type);
  const operand = unary ? "" : (operandOf(input, list ? "json" : type) ?? "");
  // A whole test, such as `age>=18`, may also be typed in place of the field.
  const test = path && !problem ? { path, operator, operand } : parseTest(field.trim());
  const offered = [...suggestions.keys()].filter(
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
            {operators.map((value) => (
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
      <datalist id={`${id}-fields`}>
        {Array.from(suggestions.keys(), (name) => (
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
