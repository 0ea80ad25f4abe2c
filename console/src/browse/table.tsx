// The table of documents.

import { ArrowDown, ArrowUp, ChevronsUpDown } from "lucide";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import type { Item } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { etcdMode, keyText, leaseText, plainText } from "../notation.js";
import { address } from "../route.js";
import { bytes, preview, RIGHT_TO_LEFT, shortSpan, visible, visibleKey } from "../text.js";
import { Badge, type Head, Icon, Table } from "../ui/index.js";
import { extract, formatPath, parsePath } from "./fields.js";
import { parseTest } from "./filter.js";
import { JsonText } from "./json-text.js";
import { ancestors } from "./keys.js";
import { memory } from "./memory.js";
import { addressOf, type ControlProps, FIRST_PAGE, nextSort, type Params } from "./params.js";

const RAW_PREVIEW_BYTES = 24;
/** Longer keys are shortened in the middle, because keys often differ only at the end. */
const KEY = { whole: 20, tail: 8 };

interface TableProps extends ControlProps {
  /** False if the cluster or the user's role does not allow sorting these keys. */
  readonly sortable: boolean;
  readonly items: readonly Item[];
  readonly changed: ReadonlySet<string>;
}

/**
 * By default, shows the field of the latest test that allows several values, because the preview may
 * end before it. Always shows the sorted fields.
 */
export function columnsOf({ columns, where, sort }: Params): readonly string[] {
  const tests = where.flatMap((text) => parseTest(text) ?? []);
  const varying = tests.filter(({ operator }) => operator !== "=" && operator !== "!exists");
  const shown =
    columns.length > 0 ? columns : varying.slice(-1).map(({ path }) => formatPath(path));
  return [...new Set([...shown, ...sort.map(({ field }) => field)])];
}

function sortingHead({ params, change }: ControlProps, name: string): Head {
  const position = params.sort.findIndex(({ field }) => field === name);
  const sorted = params.sort[position];
  const [sort, icon, next] = !sorted
    ? ([undefined, ChevronsUpDown, "Sort ascending"] as const)
    : sorted.descending
      ? (["descending", ArrowDown, "Stop sorting by this field"] as const)
      : (["ascending", ArrowUp, "Sort descending"] as const);
  const label = (
    <button
      type="button"
      class="browse-sort"
      title={next}
      onClick={({ shiftKey }) =>
        change({ ...FIRST_PAGE, sort: nextSort(params.sort, name, shiftKey) })
      }
    >
      <span class="truncate">{visible(name)}</span>
      <Icon icon={icon} size={12} />
      {sorted && params.sort.length > 1 && <small aria-hidden="true">{position + 1}</small>}
    </button>
  );
  // ARIA allows only one sorted heading in a table.
  return { label, sort: position === 0 ? sort : undefined };
}

export function DocumentTable(props: TableProps) {
  const { params, items, changed, sortable } = props;
  const folder = ancestors(params.prefix, params.delimiter).at(-1) ?? "";
  const fields = columnsOf(params).map((name) =>
    sortable && parsePath(name)
      ? sortingHead(props, name)
      : { label: visible(name), class: "truncate" },
  );
  return (
    <Table
      label="Documents"
      class="browse-table"
      heads={[
        { label: "Key", sort: params.sort.length > 0 ? undefined : "ascending" },
        ...fields,
        params.columns.length === 0 && "Preview",
        { label: "Size", numeric: true },
        { label: etcdMode ? "Revision" : "Version", numeric: true },
        { label: etcdMode ? "Lease" : "TTL", numeric: true },
      ]}
    >
      {items.map((item) => (
        <Row
          key={item.key}
          item={item}
          params={params}
          name={item.key.slice(folder.length) || item.key}
          changed={changed.has(item.key)}
        />
      ))}
    </Table>
  );
}

function Row({
  item,
  params,
  name,
  changed,
}: {
  item: Item;
  params: Params;
  name: string;
  changed: boolean;
}) {
  const { key, version } = item;
  const row = useRef<HTMLTableRowElement>(null);
  useEffect(() => {
    const { opened } = memory;
    if (opened?.key === key && addressOf(opened.params) === addressOf(params)) {
      memory.opened = undefined;
      // Run after the layout's effects, which scroll a new page to its top after the next frame.
      requestAnimationFrame(() =>
        setTimeout(() => {
          scrollTo(0, opened.scroll);
          row.current?.querySelector("a")?.focus();
        }),
      );
    }
  }, []);
  useEffect(() => {
    for (const highlight of (changed && row.current?.getAnimations()) || []) {
      highlight.currentTime = 0;
    }
  }, [version]);
  const cells = useMemo(
    () => <Cells item={item} params={params} />,
    [item, params.columns.join("\n"), params.where.join("\n"), JSON.stringify(params.sort)],
  );
  const characters = Array.from(visibleKey(name));
  // The two parts are laid out from left to right, which would scramble a right-to-left segment.
  const isSplit = characters.length > KEY.whole && !RIGHT_TO_LEFT.test(keyText(name));
  const tail = isSplit ? characters.splice(-KEY.tail).join("") : "";
  return (
    <tr ref={row} class={changed ? "browse-changed" : undefined}>
      <th scope="row">
        <a
          href={address("document", { key })}
          title={visibleKey(key)}
          aria-label={visibleKey(name)}
          onClick={() => {
            memory.opened = { key, params, scroll: scrollY };
          }}
        >
          <span>{characters.join("")}</span>
          {tail}
        </a>
      </th>
      {cells}
    </tr>
  );
}

function Cells({ item, params }: { item: Item; params: Params }) {
  const { content, version, ttl, lease } = item;
  const text = content.case === "value" ? content.value : "";
  const raw = content.case === "raw" ? content.value : undefined;
  const plain = plainText(raw);
  const hex = Array.from(raw?.subarray(0, RAW_PREVIEW_BYTES) ?? [], (byte) =>
    byte.toString(16).padStart(2, "0"),
  );
  return (
    <>
      {columnsOf(params).map((name) => {
        const path = parsePath(name);
        const part = path && extract(text, path);
        return (
          <td key={name} class="browse-value truncate">
            {part ? <JsonText text={part} /> : "–"}
          </td>
        );
      })}
      {params.columns.length === 0 && (
        <td class="browse-value browse-preview truncate">
          {plain !== undefined ? (
            <>
              <Badge>text</Badge> {preview(plain)}
            </>
          ) : raw ? (
            <>
              <Badge>raw</Badge> {hex.join(" ")}
              {raw.length > hex.length && " …"}
            </>
          ) : (
            <JsonText text={text} />
          )}
        </td>
      )}
      <td class="num">{bytes((raw ?? new TextEncoder().encode(text)).length)}</td>
      <td class="num">{String(version)}</td>
      <td class="num">
        {lease !== undefined ? (
          <Badge tone="info" title={`Expires with lease ${leaseText(lease)}`}>
            lease
          </Badge>
        ) : ttl !== undefined ? (
          <Countdown key={`${version} ${ttl}`} ttl={ttl} />
        ) : (
          "–"
        )}
      </td>
    </>
  );
}

function Countdown({ ttl }: { ttl: number }) {
  const format = (left: number): string =>
    left > 0 ? shortSpan(left).split(" ", 2).join(" ") : "elapsed";
  const [text, setText] = useState(format(ttl));
  useEffect(() => {
    const start = Date.now();
    const timer = setInterval(
      () => setText(format(ttl - Math.round((Date.now() - start) / 1000))),
      1000,
    );
    return () => clearInterval(timer);
  }, []);
  return <>{text}</>;
}
