// Converts totals to the table of `kvstore aggregate --output csv`.

import type { AggregateGroup } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { parsePath } from "../browse/fields.js";
import { CsvTable, cellOf, columnOf } from "../transfer/csv.js";

export function totalsFile(groups: readonly AggregateGroup[], isGrouped: boolean): Blob {
  const table = new CsvTable(isGrouped ? ["group", "count"] : ["count"]);
  for (const { value, count, fields } of groups) {
    const row = new Map([["count", cellOf(String(count))]]);
    if (value !== undefined) {
      row.set("group", cellOf(value));
    }

    for (const { pointer, sum, min, max, average, skipped } of fields) {
      const path = (pointer && parsePath(pointer)) || [];
      for (const [name, json] of Object.entries({ sum, min, max, average, skipped })) {
        row.set(columnOf([name, ...path]), json === undefined ? "" : cellOf(String(json)));
      }
    }
    table.add(row);
  }
  return table.file();
}
