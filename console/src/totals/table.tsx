// Shows totals with a row for each group and field. Decimals stay text, so that no digit changes.

import { useState } from "preact/hooks";

import type {
  AggregateGroup,
  FieldTotals,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { JsonText } from "../browse/json-text.js";
import { fieldName } from "../indexes/definition.js";
import { count, visible } from "../text.js";
import { Button, type Head, Table } from "../ui/index.js";

const PAGE_GROUPS = 50;
const FIELD_HEADS: Head[] = [
  "Field",
  ...["Sum", "Minimum", "Maximum", "Average", "Skipped"].map((label) => ({ label, numeric: true })),
];

interface TableProps {
  readonly groups: readonly AggregateGroup[];
  /** A JSON Pointer. */
  readonly groupBy: string | undefined;
}

export function TotalsTable({ groups, groupBy }: TableProps) {
  const [shown, setShown] = useState(PAGE_GROUPS);
  const grouped = groupBy !== undefined;
  const totals = groups.flatMap(({ fields }) => fields);
  if (groups.length === 0 || (!grouped && totals.length === 0)) {
    return null;
  }

  return (
    <>
      <Table
        label="Totals"
        heads={[
          grouped && visible(fieldName(groupBy)),
          { label: "Documents", numeric: true },
          ...(totals.length > 0 ? FIELD_HEADS : []),
        ]}
      >
        {groups.slice(0, shown).map((group, position) => (
          <GroupRows key={position} group={group} grouped={grouped} />
        ))}
      </Table>
      {groups.length > shown && (
        <div class="row totals-section">
          <Button small onClick={() => setShown(2 * shown)}>
            Show more groups
          </Button>
          <small>
            {count(shown)} of {count(groups.length)}
          </small>
        </div>
      )}
      {totals.some(({ skipped }) => skipped > 0n) && (
        <p class="muted small totals-section">
          Skipped documents lack the field, or have a value of another type. For the earliest and
          latest of a time, choose “Compare as time” in Options.
        </p>
      )}
    </>
  );
}

function GroupRows({ group, grouped }: { group: AggregateGroup; grouped: boolean }) {
  const [first, ...rest] = group.fields;
  const rows = 1 + rest.length;
  return (
    <>
      <tr>
        {grouped && (
          <th scope="row" rowSpan={rows} class="wrap">
            {group.value === undefined ? (
              <span class="muted">Missing</span>
            ) : (
              <code>
                <JsonText text={group.value} />
              </code>
            )}
          </th>
        )}
        <td rowSpan={rows} class="num">
          {count(Number(group.count))}
        </td>
        {first && <FieldCells totals={first} />}
      </tr>
      {rest.map((totals) => (
        <tr key={totals.pointer}>
          <FieldCells totals={totals} />
        </tr>
      ))}
    </>
  );
}

/** Cuts a long fraction, because most averages have 34 digits. */
function shortened(decimal: string): string {
  return decimal.replace(/(\.0*[1-9]\d{5})\d{2,}$/, "$1…");
}

function FieldCells({ totals }: { totals: FieldTotals }) {
  const { pointer, sum, min, max, average, skipped } = totals;
  return (
    <>
      <th scope="row" class="mono totals-field">
        {visible(fieldName(pointer))}
      </th>
      {[sum, min, max].map((text, column) => (
        <td key={column} class="num">
          {text ?? "–"}
        </td>
      ))}
      <td class="num" title={average}>
        {average === undefined ? "–" : shortened(average)}
      </td>
      <td class={skipped > 0n ? "num warn" : "num muted"}>{count(Number(skipped))}</td>
    </>
  );
}
