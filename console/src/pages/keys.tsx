// Keys in folders, a page at a time.

import { kv } from "../api.js";
import { type Key, type Listing, list, type Read, ROWS_MAX, type Row } from "../listing.js";
import { useLoaded } from "../load.js";
import { Failure, Folders, type PageProps, Shell, Title } from "../parts.js";
import { address } from "../route.js";
import { span, visible } from "../text.js";

function reader(prefix: string, signal: AbortSignal): Read {
  return async (start, limit) => {
    const keys: Key[] = [];
    for await (const entry of kv.range({
      prefix,
      start,
      limit,
      pageSize: limit,
      keysOnly: true,
      signal,
    })) {
      keys.push(entry);
    }
    return keys;
  };
}

/** A listing that is still loading has no `next` yet. */
type Part = Omit<Listing, "next"> & Partial<Listing>;

export function Keys({ route }: PageProps) {
  const [prefix, after, flat] = ["prefix", "after", "flat"].map(route.field) as [
    string,
    string,
    string,
  ];
  const request = { prefix, after, flat: flat !== "" };
  const { value, failure } = useLoaded<Part>((signal, show) =>
    list(reader(prefix, signal), request, (rows) => show({ rows })),
  );
  const whole = prefix === "" || prefix.endsWith("/");
  return (
    <>
      <Folders of={prefix} />
      <Title text={prefix === "" ? "All documents" : visible(prefix) + (whole ? "" : "…")} />
      <p class="actions">
        <a class="button" href={address("new", { key: prefix })}>
          New document
        </a>
        <a class="button" href={address("keys", { prefix, flat: flat === "" ? "yes" : "" })}>
          {flat === "" ? "Flat view" : "Folder view"}
        </a>
      </p>
      {failure && <Failure error={failure} />}
      {value === undefined && failure === undefined && <p>Loading…</p>}
      {value?.rows.length === 0 && (
        <p>{prefix === "" ? "Nothing is stored yet." : "No keys have this prefix."}</p>
      )}
      <ul class="rows">
        {value?.rows.map((row) => (
          <Line
            key={"folder" in row ? `in ${row.folder}` : row.key.key}
            row={row}
            prefix={prefix}
          />
        ))}
      </ul>
      <p class="actions">
        {after !== "" && <a href={address("keys", { prefix, flat })}>First page</a>}
        {value?.next && (
          <a href={address("keys", { prefix, flat, after: value.next })}>Next page</a>
        )}
      </p>
      <Shell command={`scan --limit ${ROWS_MAX}${prefix && " --prefix"}`} argument={prefix} />
    </>
  );
}

function Line({ row, prefix }: { row: Row; prefix: string }) {
  const start = prefix.lastIndexOf("/") + 1;
  if ("folder" in row) {
    return (
      <li>
        <a class="folder" href={address("keys", { prefix: row.folder })}>
          {visible(row.folder.slice(start))}
        </a>
      </li>
    );
  }
  const { key, ttl } = row.key;
  return (
    <li>
      <a href={address("document", { key })}>{visible(key.slice(start) || key)}</a>
      {ttl !== undefined && <small>expires in {span(ttl)}</small>}
    </li>
  );
}
