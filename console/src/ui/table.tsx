import type { ComponentChildren, VNode } from "preact";

interface Column {
  readonly label: ComponentChildren;
  /** Aligns the heading to the right. Give the column's cells the class `num`. */
  readonly numeric?: boolean;
  /** Shows the heading only to screen readers, for example above a column of buttons. */
  readonly hidden?: boolean;
  readonly class?: string;
  /** Set on the column by which the rows are sorted. */
  readonly sort?: "ascending" | "descending" | undefined;
}

/** A column heading. `false` omits the column. */
export type Head = string | VNode | Column | false;

interface TableProps {
  readonly label: string;
  readonly heads: readonly Head[];
  readonly class?: string | undefined;
  /** The rows. Cells stay on one line, unless they have the class `wrap` or `truncate`. */
  readonly children: ComponentChildren;
}

/** A table that scrolls sideways where it is too wide. The keyboard can reach and scroll it. */
export function Table({ label, heads, class: extra, children }: TableProps) {
  const columns = heads
    .filter((head) => head !== false)
    .map((head): Column => (typeof head === "object" && "label" in head ? head : { label: head }));
  return (
    // biome-ignore lint/a11y: a box that scrolls needs the focus, and a name for it.
    <div class={`table ${extra ?? ""}`} tabIndex={0} role="group" aria-label={label}>
      <table>
        <thead>
          <tr>
            {columns.map((column, index) => (
              <th
                scope="col"
                key={index}
                aria-sort={column.sort}
                class={`${column.numeric ? "num" : ""} ${column.class ?? ""}`}
              >
                {column.hidden ? <span class="sr-only">{column.label}</span> : column.label}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>{children}</tbody>
      </table>
    </div>
  );
}
