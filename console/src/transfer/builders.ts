// Builds the file of an export, as NDJSON or CSV.

import type { Entry } from "../api.js";
import { extract, type Path } from "../browse/fields.js";
import { CsvTable, cellOf, columnOf, keyRow, type Row } from "./csv.js";
import { formatEntry } from "./format.js";
import { utf8Length } from "./limits.js";

export interface FileBuilder {
  /** Adds an entry, and returns the approximate size of the file so far. */
  add(entry: Entry): number;
  file(): Blob;
}

export function ndjsonBuilder(): FileBuilder {
  const lines: string[] = [];
  let size = 0;
  return {
    add(entry) {
      const line = `${formatEntry(entry)}\n`;
      lines.push(line);
      size += utf8Length(line);
      return size;
    },
    file: () => new Blob(lines, { type: "application/x-ndjson" }),
  };
}

/** Without `fields`, the table has a column for each top-level member. */
export function csvBuilder(fields: readonly Path[]): FileBuilder {
  const table = new CsvTable(["key", ...fields.map(columnOf)]);
  const chosenRow = ({ key, text = "" }: Entry): Row => {
    const row = keyRow(key);
    for (const path of fields) {
      const json = extract(text, path);
      row.set(columnOf(path), json ? cellOf(json) : "");
    }
    return row;
  };

  let size = 0;
  return {
    add(entry) {
      const row = fields.length > 0 ? chosenRow(entry) : table.rowOf(entry);
      table.add(row);
      size += utf8Length([...row.values()].join(""));
      return size + table.cells;
    },
    file: () => table.file(),
  };
}
