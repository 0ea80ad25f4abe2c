// Field paths in the syntax of the CLI, and text-level access to the fields of a document.

import { compacted, elements, extract as extractPointer, members, tokens } from "../json.js";

/** Member names and array indexes. The empty path is the whole document. */
export type Path = readonly string[];

const WORD = String.raw`[\p{L}\p{M}\p{N}\p{Join_Control}·་_@$-]+`;
const NAME = String.raw`(?:${WORD}|"(?:[^"\\]|\\.)*")`;
const BARE = new RegExp(`^${WORD}$`, "u");
/** The pattern of a dotted path. It needs the `u` flag. */
export const DOTTED = String.raw`(?:\.?${NAME}(?:\.${NAME})*|\.)`;

/** Checks the syntax only. The parsed value is discarded, because it may have lost digits. */
export function isJson(text: string): boolean {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** Decodes a JSON string, and returns any other valid JSON text unchanged. */
export function unquoted(text: string): string {
  return text.startsWith('"') ? (JSON.parse(text) as string) : text;
}

/** Parses `address.city`, `tags.0`, `"first name"`, `/address/city` or `.`. */
export function parsePath(text: string): Path | undefined {
  if (text.startsWith("/")) {
    const names = text.slice(1).split("/");
    return /~(?![01])/.test(text)
      ? undefined
      : names.map((name) => name.replaceAll("~1", "/").replaceAll("~0", "~"));
  }
  if (!new RegExp(`^${DOTTED}$`, "u").test(text)) {
    return undefined;
  }
  const names: string[] = text.match(new RegExp(NAME, "gu")) ?? [];
  // `$` is the root in JSONPath, so as a name it would silently match nothing.
  const valid = names.every((name) => (name.startsWith('"') ? isJson(name) : name !== "$"));
  return valid ? names.map(unquoted) : undefined;
}

export const PATH_HELP = 'Enter a field such as age, address.city or "first name".';

export function formatPath(path: Path): string {
  const names = path.map((name) => (BARE.test(name) && name !== "$" ? name : JSON.stringify(name)));
  return names.join(".") || ".";
}

export function pointerOf(path: Path): string {
  return path.map((name) => `/${name.replaceAll("~", "~0").replaceAll("/", "~1")}`).join("");
}

/** Returns the stored text of a field. Of duplicate members, the last counts, as on the server. */
export function extract(text: string, path: Path): string | undefined {
  return extractPointer(text, pointerOf(path));
}

/** Samples of one field, as JSON text. */
export interface FieldSamples {
  readonly values: Set<string>;
  /** Present if the field is an array in any document. */
  elements?: Set<string>;
}

/** Samples by dotted path. */
export type Suggestions = ReadonlyMap<string, FieldSamples>;

const SAMPLE = { fields: 100, values: 20, depth: 4, characters: 20_000 };

function addSample(samples: Set<string>, text: string): void {
  // The last value of a truncated document may be incomplete.
  if (samples.size < SAMPLE.values && isJson(text)) {
    samples.add(compacted(text));
  }
}

/**
 * Collects the scalar and array fields of these documents. An element is not a field, but the
 * members of an array's first object are, because no path selects a member of every element.
 */
export function suggestFields(documents: readonly string[]): Suggestions {
  const fields = new Map<string, FieldSamples>();

  const visitMembers = (text: string, path: Path): void => {
    for (const [name, child] of path.length < SAMPLE.depth ? members(text) : []) {
      visit(child, [...path, name]);
    }
  };

  const visit = (text: string, path: Path): void => {
    if (text.startsWith("{")) {
      visitMembers(text, path);
      return;
    }

    const name = formatPath(path);
    const array = text.startsWith("[");
    if ((path.length === 0 && !array) || (fields.size >= SAMPLE.fields && !fields.has(name))) {
      return;
    }

    const samples: FieldSamples = fields.get(name) ?? { values: new Set() };
    fields.set(name, samples);
    addSample(samples.values, text);

    if (array) {
      const all = [...elements(text)];
      samples.elements ??= new Set();
      for (const element of all) {
        addSample(samples.elements, element);
      }
      visitMembers(all[0] ?? "", [...path, "0"]);
    }
  };

  for (const text of documents) {
    // A cut inside a string could turn the string's contents into tokens, so cut between tokens.
    let start = "";
    for (const token of tokens(text)) {
      if (start.length > SAMPLE.characters) {
        break;
      }
      start += token.text;
    }
    visit(start.trim(), []);
  }
  return fields;
}
