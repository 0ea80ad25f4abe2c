// Writes the CSV format that `kvstore batch --from kvstore-csv` reads. It must match
// src/tools/table, which explains the rules.

import { base64Encode } from "@bufbuild/protobuf/wire";

import type { Entry } from "../api.js";
import { isJson, type Path, pointerOf } from "../browse/fields.js";
import { compacted, members } from "../json.js";
import { plainText } from "../notation.js";

const COLUMNS_MAX = 1_000;
const RESERVED = ["key", "value", "rawText", "raw", "ttl", "lease"];
const LONG_INTEGER = /^-?[1-9]\d{11,}$/;
const FORMULA = /^[ "]*[-=+@＝＋－＠]/;
const NUMERIC = /^[+-]*(?=[.,]*\d)[\d.,]+([eE][+-]*\d+)?$/;
const UNPRINTABLE = /[^\P{Cc}\t\n]|\p{Surrogate}/u;

/** The cells of a row by the names of their columns. */
export type Row = Map<string, string>;

/** Returns the cell for valid JSON text. */
export function cellOf(text: string): string {
  const json = compacted(text);
  if (json.startsWith('"')) {
    return textCell(JSON.parse(json));
  }
  return LONG_INTEGER.test(json) ? `'${json}` : escapeSemicolons(json);
}

function textCell(text: string): string {
  const hidesFormula = text
    .split(/[;\t\n]/)
    .slice(1)
    .some((part) => FORMULA.test(part));
  if (hidesFormula || UNPRINTABLE.test(text) || LONG_INTEGER.test(text)) {
    return escapeSemicolons(JSON.stringify(text));
  }

  const isAmbiguous = /^(true|false)$/i.test(text) || isJson(text) || NUMERIC.test(text.trimEnd());
  return /^[^\s']/.test(text) && !FORMULA.test(text) && !isAmbiguous ? text : `'${text}`;
}

function escapeSemicolons(json: string): string {
  return json.replace(/;(?=[ "]*[-=+@＝＋－＠])/g, "\\u003b");
}

/** Returns the dotted name of a field if that is unambiguous, and otherwise its JSON Pointer. */
export function columnOf(path: Path): string {
  if (path.length === 0) {
    return "value";
  }
  const dotted = path.join(".");
  const isAmbiguous =
    RESERVED.includes(dotted) || !/^[^/]/.test(dotted) || path.some((name) => name.includes("."));
  return isAmbiguous ? pointerOf(path) : dotted;
}

/** Collects rows, and writes them once all columns are known. */
export class CsvTable {
  readonly #columns: Set<string>;
  readonly #rows: Row[] = [];

  constructor(columns: readonly string[]) {
    this.#columns = new Set(columns);
  }

  add(row: Row): void {
    this.#rows.push(row);
    for (const column of row.keys()) {
      this.#columns.add(column);
    }
  }

  /** Returns the row of a whole entry, with a cell for each top-level member. */
  rowOf({ key, text, raw, ttl, lease }: Pick<Entry, "key"> & Partial<Entry>): Row {
    const cells = new Map(
      Array.from(members(text?.trim() ?? ""), ([name, json]) => [columnOf([name]), cellOf(json)]),
    );
    const added = [...cells.keys()].filter((column) => !this.#columns.has(column)).length;
    const fits = cells.size > 0 && (added === 0 || this.#columns.size + added <= COLUMNS_MAX);

    const row = new Map([...keyRow(key), ...(fits ? cells : [wholeValue(text, raw)])]);
    for (const [column, number] of Object.entries({ ttl, lease })) {
      if (number !== undefined) {
        row.set(column, cellOf(String(number)));
      }
    }
    return row;
  }

  /** The number of cells, including the empty ones, each of which takes a byte. */
  get cells(): number {
    return this.#rows.length * this.#columns.size;
  }

  /** Returns the file, with the byte-order mark that Excel needs to detect UTF-8. */
  file(): Blob {
    const columns = [...this.#columns];
    const rows = this.#rows.map((row) => line(columns.map((column) => row.get(column) ?? "")));
    return new Blob(["\ufeff", line(columns.map(textCell)), ...rows], { type: "text/csv" });
  }
}

export function keyRow(key: string): Row {
  return new Map([["key", textCell(key)]]);
}

function wholeValue(
  text: string | undefined,
  raw: Uint8Array = new Uint8Array(),
): [string, string] {
  if (text !== undefined) {
    return ["value", cellOf(text)];
  }
  const plain = plainText(raw);
  return plain === undefined ? ["raw", textCell(base64Encode(raw))] : ["rawText", textCell(plain)];
}

function line(cells: readonly string[]): string {
  const quoted = cells.map((cell) =>
    /[,"\n;\t|]/.test(cell) ? `"${cell.replaceAll('"', '""')}"` : cell,
  );
  return `${quoted.join(",")}\n`;
}
