// Decodes an import file and splits it into entries. As in `kvstore batch`, the objects may follow
// one another or be in arrays, with any white space.

import { isJson } from "../browse/fields.js";
import { syntaxError } from "../json.js";
import { excerpt, InvalidEntry, type ParsedEntry, parseEntry } from "./format.js";

export interface FileEntry extends ParsedEntry {
  readonly line: number;
}

export interface Problem {
  /** Absent if the problem concerns the entire file. */
  readonly line?: number;
  readonly message: string;
}

/** The magic numbers of gzip, zip (also .xlsx) and zstd. */
const COMPRESSED = ["\x1f\x8b", "PK\x03\x04", "\x28\xb5\x2f\xfd"];

/** Returns a function from offsets, which must not decrease, to line numbers. */
function lineCounter(text: string): (offset: number) => number {
  const ends = text.matchAll(/\r\n?|\n/g);
  let [line, end] = [1, ends.next().value];
  return (offset) => {
    for (; end && end.index < offset; end = ends.next().value) {
      line++;
    }
    return line;
  };
}

function decode(bytes: Uint8Array): string | Problem {
  const head = String.fromCharCode(...bytes.subarray(0, 4));
  if (COMPRESSED.some((magic) => head.startsWith(magic))) {
    return { message: "The file is compressed or a spreadsheet. Choose a plain JSON file." };
  }
  if (head.includes("\0\0")) {
    return { message: "The file is binary or UTF-32. Save it as UTF-8." };
  }
  // JSON starts with an ASCII character, so a zero byte identifies UTF-16 without a byte order mark.
  const little = head.startsWith("\xff\xfe") || bytes[1] === 0;
  const big = head.startsWith("\xfe\xff") || bytes[0] === 0;
  const encoding = little ? "UTF-16LE" : big ? "UTF-16BE" : "UTF-8";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    const lossy = new TextDecoder(encoding).decode(bytes);
    const line = lineCounter(lossy)(lossy.indexOf("\ufffd"));
    return { line, message: `The text is not valid ${encoding}. Save the file as UTF-8.` };
  }
}

/** Returns the offset after the brace that closes the object at `start`, or the end of the text. */
function objectEnd(text: string, start: number): number {
  let [depth, inString] = [0, false];
  for (let at = start; at < text.length; at++) {
    const character = text[at];
    if (character === '"') {
      inString = !inString;
    } else if (inString) {
      at += character === "\\" ? 1 : 0;
    } else if (character === "{") {
      depth++;
    } else if (character === "}" && --depth === 0) {
      return at + 1;
    }
  }
  return text.length;
}

type State = "top" | "opened" | "element" | "comma";

/** The grammar around the entries: the state after each allowed character. `{` is a whole entry. */
const TRANSITIONS: Record<State, Record<string, State>> = {
  top: { "{": "top", "[": "opened" },
  opened: { "{": "element", "]": "top" },
  element: { ",": "comma", "]": "top" },
  comma: { "{": "element" },
};

const EXPECTED: Record<State, string> = {
  top: "a JSON object",
  opened: "a JSON object",
  element: 'a comma or "]"',
  comma: "a JSON object after the comma",
};

function unexpected(rest: string, state: State, isFirst: boolean): string {
  const found = `Expected ${EXPECTED[state]}, found ${excerpt(/.*/.exec(rest)?.[0] ?? "")}.`;
  if (/^(\/[/*]|#)/.test(rest)) {
    return `${found} JSON has no comments.`;
  }
  return isFirst && state === "top" && /^.*[,;\t|]/.test(rest)
    ? `${found} To import CSV, use kvstore batch --key COLUMN, or --from kvstore-csv for an export.`
    : found;
}

function entryAt(object: string, line: number): FileEntry | Problem {
  try {
    return { ...parseEntry(object), line };
  } catch (thrown) {
    if (thrown instanceof InvalidEntry) {
      return { line, message: thrown.message };
    }
    throw thrown;
  }
}

/** Yields the entries and problems in file order. A syntax error is the last item. */
export function* parseFile(bytes: Uint8Array): Generator<FileEntry | Problem, void, undefined> {
  const text = decode(bytes);
  if (typeof text !== "string") {
    return yield text;
  }
  const lineAt = lineCounter(text);
  // This also skips the byte order marks of concatenated files.
  const nonSpace = /\S/g;
  let state: State = "top";
  let empty = true;
  for (let match = nonSpace.exec(text); match; match = nonSpace.exec(text)) {
    const start = match.index;
    const line = lineAt(start);
    const next: State | undefined = TRANSITIONS[state][match[0]];
    if (!next) {
      return yield { line, message: unexpected(text.slice(start), state, empty) };
    }
    state = next;
    if (match[0] === "{") {
      nonSpace.lastIndex = objectEnd(text, start);
      const object = text.slice(start, nonSpace.lastIndex);
      // `syntaxError` alone would count the entry's own braces towards the value's nesting limit.
      const error = !isJson(object) && syntaxError(object);
      if (error) {
        const errorLine = lineAt(start + error.from);
        const found =
          error.to > error.from + 1 ? ` Found ${excerpt(object.slice(error.from, error.to))}.` : "";
        const origin = errorLine === line ? "" : ` The entry starts in line ${line}.`;
        return yield { line: errorLine, message: `${error.message}${found}${origin}` };
      }
      empty = false;
      yield entryAt(object, line);
    }
  }
  if (state !== "top") {
    yield {
      line: lineAt(text.length),
      message: 'The closing "]" is missing. The file may be truncated.',
    };
  } else if (empty) {
    yield { message: "The file has no entries." };
  }
}
