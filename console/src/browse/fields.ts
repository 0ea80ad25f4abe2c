// Field paths in the syntax of the CLI, and text-level access to the fields of a document.

import { elements, extract as extractPointer, members, tokens } from "../json.js";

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

export const PATH_HELP = 'Enter a field such as age, address.city, tags.0 or "first name".';

export function formatPath(path: Path): string {
  const names = path.map((name) => (BARE.test(name) && name !== "$" ? name : JSON.stringify(name)));
  return names.join(".") || ".";
}

export function pointerOf(path: Path): string {
  return path.map((name) => `/${name.replaceAll("~", "~0").replaceAll("/", "~1")}`).join("");
}

/** Yields the name or index, and the text, of each direct child of an object or array. */
function* children(text: string): Generator<[string, string]> {
  yield* members(text);
  let index = 0;
  for (const element of elements(text)) {
    yield [String(index++), element];
  }
}

/** Returns the stored text of a field. Of duplicate members, the last counts, as on the server. */
export function extract(text: string, path: Path): string | undefined {
  return extractPointer(text, pointerOf(path));
}

/** Sample values as JSON text, by dotted path. */
export type Suggestions = ReadonlyMap<string, ReadonlySet<string>>;

const SAMPLE = { fields: 100, values: 20, depth: 4, characters: 20_000 };

/** Collects the scalar fields of these documents. Only an array's first element is included. */
export function suggestFields(documents: readonly string[]): Suggestions {
  const fields = new Map<string, Set<string>>();
  const visit = (text: string, path: Path): void => {
    if (/^[[{]/.test(text)) {
      for (const [name, child] of path.length < SAMPLE.depth ? children(text) : []) {
        visit(child, [...path, name]);
        if (text.startsWith("[")) {
          break;
        }
      }
    } else if (path.length > 0) {
      const field = formatPath(path);
      const values = fields.get(field) ?? new Set();
      if (values.size < SAMPLE.values && (values.size > 0 || fields.size < SAMPLE.fields)) {
        fields.set(field, values.add(text));
      }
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
