// Index definitions: their form, their validation and their CLI command.

import { keyCommand, keyText, nativeKey } from "../notation.js";
import { delimiterProblem, patternProblem } from "../pattern.js";
import { quoted } from "../text.js";
import {
  apiExpression,
  cliExpression,
  parseApiExpression,
  parseExpressions,
} from "./expression.js";

/** The maximum number of fields in an index, and in a sort. */
export const FIELDS_MAX = 4;

export interface Definition {
  readonly name: string;
  readonly prefix: string;
  /** If not empty, it takes the place of `prefix` and `segments`. */
  readonly pattern: string;
  /** Field expressions in the API's syntax. */
  readonly fields: string[];
  /** 0 if the index has no partitions. */
  readonly segments: number;
  readonly delimiter: string;
}

/** The text of the form's inputs. */
export type Draft = Record<keyof Definition, string>;
export type Problems = Partial<Draft>;

/** Converts a field expression from the API's syntax to the CLI's. */
export function fieldName(field: string): string {
  const expression = parseApiExpression(field);
  return expression ? cliExpression(expression) : field;
}

/** Converts the form to a definition, which is valid only if there are no problems. */
export function validate(
  draft: Draft,
  byPattern = false,
): { definition: Definition; problems: Problems } {
  const problems: Problems = {};

  const name = draft.name.trim();
  if (!/^\w[\w-]{0,63}$/.test(name)) {
    problems.name = "Enter 1 to 64 ASCII letters, digits, - or _, not starting with -.";
  }

  const expressions = parseExpressions(draft.fields) ?? [];
  const fields = expressions.map(apiExpression);
  const ascending = expressions.map((field) => apiExpression({ ...field, descending: false }));
  const arrays = expressions.filter(({ each }) => each);
  if (fields.length === 0) {
    problems.fields =
      "Enter fields separated by commas, such as address.city, -total, nocase(each(tags)).";
  } else if (fields.length > FIELDS_MAX) {
    problems.fields = `An index has at most ${FIELDS_MAX} fields.`;
  } else if (new Set(ascending).size < fields.length) {
    problems.fields = "List each field only once.";
  } else if (arrays.length > 1) {
    problems.fields = "Only one field can have each().";
  } else if (arrays[0]?.descending) {
    problems.fields = "A field with each() cannot be descending.";
  }

  if (byPattern) {
    const { delimiter } = draft;
    const pattern = nativeKey(draft.pattern);
    const badDelimiter = delimiterProblem(delimiter);
    const problem = badDelimiter ?? patternProblem(pattern, delimiter);
    if (problem) {
      problems[badDelimiter ? "delimiter" : "pattern"] = problem;
    }
    return { definition: { name, prefix: "", pattern, fields, segments: 0, delimiter }, problems };
  }

  const segments = Number(draft.segments);
  if (!/^\d{0,9}$/.test(draft.segments.trim())) {
    problems.segments = "Enter a whole number, or leave this empty.";
  }

  const delimiter = segments > 0 ? draft.delimiter : "";
  const badDelimiter = segments > 0 && delimiterProblem(delimiter);
  if (badDelimiter) {
    problems.delimiter = badDelimiter;
  }

  return {
    definition: { name, prefix: nativeKey(draft.prefix), pattern: "", fields, segments, delimiter },
    problems,
  };
}

/** Returns the CLI's arguments for a definition. The `=` form allows values that start with a dash. */
export function createCommand(definition: Definition): string {
  const { name, prefix, pattern, fields, segments, delimiter } = definition;
  const words = [
    keyCommand(`index create ${quoted(name)}`),
    (pattern || prefix) &&
      `--${pattern ? "pattern" : "prefix"}=${quoted(keyText(pattern || prefix))}`,
    `--fields=${quoted(fields.map(fieldName).join(","))}`,
    segments > 0 && `--segments=${segments}`,
    delimiter && `--delimiter=${quoted(delimiter)}`,
  ];
  return words.filter(Boolean).join(" ");
}

/** Splits a command at spaces, and removes single quotes and backslashes as a POSIX shell does. */
function shellWords(command: string): string[] | undefined {
  const word = /(?:'[^']*'|\\.|[^ '"\\])+/gs;
  if (command.replace(word, "").trim() !== "") {
    return undefined;
  }
  return Array.from(command.matchAll(word), ([text]) => text.replace(/'([^']*)'|\\(.)/gs, "$1$2"));
}

/**
 * Parses the command that the server suggests for a missing index. Returns `undefined` for anything
 * unknown, because the console must not create a different index from the one that it displays.
 */
export function parseCommand(command: string): Definition | undefined {
  const [program, noun, verb, name, ...words] = shellWords(command) ?? [];
  if (program !== "kvstore" || noun !== "index" || verb !== "create" || name === undefined) {
    return undefined;
  }

  const definition = {
    name,
    prefix: "",
    pattern: "",
    fields: [] as string[],
    segments: 0,
    delimiter: "",
  };
  while (words.length > 0) {
    const [option, attached] = (words.shift() ?? "").split(/=(.*)/s);
    const value = attached ?? words.shift();
    if (value === undefined) {
      return undefined;
    }

    if (option === "--prefix") {
      definition.prefix = value;
    } else if (option === "--pattern") {
      definition.pattern = value;
    } else if (option === "--delimiter") {
      definition.delimiter = value;
    } else if (option === "--segments" && /^\d+$/.test(value)) {
      definition.segments = Number(value);
    } else if (option === "--field") {
      definition.fields.push(value);
    } else {
      const expressions = option === "--fields" && parseExpressions(value);
      if (!expressions) {
        return undefined;
      }
      definition.fields.push(...expressions.map(apiExpression));
    }
  }
  return definition.fields.length > 0 ? definition : undefined;
}
