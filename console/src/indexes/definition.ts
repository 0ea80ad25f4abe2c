// Index definitions: their form, their validation and their CLI command.

import { formatPath, parsePath, parsePaths, pointerOf } from "../browse/fields.js";
import { keyCommand, keyText, nativeKey } from "../notation.js";
import { quoted } from "../text.js";

/** The cluster version that adds indexes, ordering and membership tests. */
export const INDEXES_VERSION = 4;

const FIELDS_MAX = 4;

export interface Definition {
  readonly name: string;
  readonly prefix: string;
  /** JSON Pointers. */
  readonly fields: string[];
  /** 0 if the index has no partitions. */
  readonly segments: number;
  readonly delimiter: string;
}

/** The text of the form's inputs. */
export type Draft = Record<keyof Definition, string>;
export type Problems = Partial<Draft>;

/** Formats a JSON Pointer as a dotted path. */
export function fieldName(pointer: string): string {
  const path = pointer === "" ? [] : parsePath(pointer);
  return path ? formatPath(path) : pointer;
}

/** Converts the form to a definition, which is valid only if there are no problems. */
export function validate(draft: Draft): { definition: Definition; problems: Problems } {
  const problems: Problems = {};

  const name = draft.name.trim();
  if (!/^\w[\w-]{0,63}$/.test(name)) {
    problems.name = "Enter 1 to 64 ASCII letters, digits, - or _, not starting with -.";
  }

  const fields = parsePaths(draft.fields)?.map(pointerOf) ?? [];
  if (fields.length === 0) {
    problems.fields = "Enter fields separated by commas, such as status, address.city.";
  } else if (fields.length > FIELDS_MAX) {
    problems.fields = `An index has at most ${FIELDS_MAX} fields.`;
  } else if (new Set(fields).size < fields.length) {
    problems.fields = "List each field only once.";
  }

  const segments = Number(draft.segments);
  if (!/^\d{0,9}$/.test(draft.segments.trim())) {
    problems.segments = "Enter a whole number, or leave this empty.";
  }

  const delimiter = segments > 0 ? draft.delimiter : "";
  if (segments > 0 && !/^[!-/:-@[-`{-~]$/.test(delimiter)) {
    problems.delimiter = "Enter one ASCII punctuation character.";
  }

  return {
    definition: { name, prefix: nativeKey(draft.prefix), fields, segments, delimiter },
    problems,
  };
}

/** Returns the CLI's arguments for a definition. The `=` form allows values that start with a dash. */
export function createCommand({ name, prefix, fields, segments, delimiter }: Definition): string {
  const partition = [`--segments=${segments}`, `--delimiter=${quoted(delimiter)}`];
  return [
    keyCommand(`index create ${quoted(name)}`),
    `--prefix=${quoted(keyText(prefix))}`,
    `--fields=${quoted(fields.map(fieldName).join(","))}`,
    ...(segments > 0 ? partition : []),
  ].join(" ");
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

  const definition = { name, prefix: "", fields: [] as string[], segments: 0, delimiter: "" };
  while (words.length > 0) {
    const [option, attached] = (words.shift() ?? "").split(/=(.*)/s);
    const value = attached ?? words.shift();
    if (value === undefined) {
      return undefined;
    }

    if (option === "--prefix") {
      definition.prefix = value;
    } else if (option === "--delimiter") {
      definition.delimiter = value;
    } else if (option === "--segments" && /^\d+$/.test(value)) {
      definition.segments = Number(value);
    } else if (option === "--field") {
      definition.fields.push(value);
    } else {
      const paths = option === "--fields" && parsePaths(value);
      if (!paths) {
        return undefined;
      }
      definition.fields.push(...paths.map(pointerOf));
    }
  }
  return definition.fields.length > 0 ? definition : undefined;
}
