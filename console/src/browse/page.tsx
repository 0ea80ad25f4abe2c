// The data browser: a folder tree beside a table of documents.

import { Lock, Plus } from "lucide";
import { useLayoutEffect, useMemo, useState } from "preact/hooks";
import { FIELDS_MAX, fieldName } from "../indexes/definition.js";
import { apiExpression } from "../indexes/expression.js";
import { IndexNeeded, needsIndex } from "../indexes/needed.js";
import { keyCommand, keyText } from "../notation.js";
import { address, go } from "../route.js";
import { WithPages } from "../shell/lazy.js";
import { quoted, visibleKeyText } from "../text.js";
import { PrefixActions } from "../transfer/actions.js";
import {
  Button,
  Card,
  CliHint,
  Empty,
  Failure,
  Notice,
  PageHeader,
  type PageProps,
} from "../ui/index.js";
import { Breadcrumbs } from "./breadcrumbs.js";
import { Total } from "./counts.js";
import { DelimiterChoice, DelimiterHint } from "./delimiter.js";
import { parsePath } from "./fields.js";
import { parseTest, requestTests } from "./filter.js";
import { Folders } from "./folders.js";
import { scopesOf } from "./keys.js";
import { isFiltered, PAGE_ROWS, type Query } from "./listing.js";
import { LiveChanges } from "./live.js";
import { bindMemory } from "./memory.js";
import { addressOf, collationsOf, isSearch, NO_TOTALS, type Params, paramsOf } from "./params.js";
import { Results } from "./results.js";
import { createSource } from "./source.js";
import { Subfolders } from "./subfolders.js";
import { Toolbar } from "./toolbar.js";
import { Tree } from "./tree.js";
import { useReader } from "./use-reader.js";
import "./browse.css";

export function BrowsePage({ route, session }: PageProps) {
  bindMemory(session);
  const params = paramsOf(route);
  const { prefix, delimiter, search, where, index } = params;
  const folders = useMemo(() => new Folders(createSource(), delimiter), [delimiter, session]);
  const filter = where.flatMap((text) => parseTest(text) ?? []);
  const tests = requestTests(filter);
  const invalid = filter.length < where.length;

  const sort = params.sort.flatMap(({ field, descending }) => {
    const path = parsePath(field);
    return path ? apiExpression({ path, descending }) : [];
  });
  const { ignoreCase, asTime } = collationsOf({ ...params, ...NO_TOTALS });
  const badSort = sort.length < params.sort.length || sort.length > FIELDS_MAX;

  const alwaysFlat = isSearch(params) || sort.length > 0 || index !== "";
  const recursive = params.flat || alwaysFlat || delimiter === "";
  const start = params.contains ? prefix : prefix + search;
  const searchable = scopesOf(prefix, session.read).length > 0;
  const sortable = session.canRead(start);
  const unsortable = badSort || (sort.length > 0 && !sortable);
  const query: Query = {
    prefix: start,
    scopes: invalid || unsortable ? [] : scopesOf(start, session.read),
    // Above the user's own prefixes, the table lists all keys within them.
    delimiter: recursive || !session.canRead(prefix) ? "" : delimiter,
    contains: params.contains ? search : "",
    ...tests,
    sort,
    ignoreCase,
    asTime,
    index,
    cursor: params.before || params.after,
    reverse: params.before !== "",
  };
  const reader = useReader(query, folders, params.live);
  useLayoutEffect(() => void scrollTo(0, 0), [prefix, query.cursor]);
  useLayoutEffect(() => folders.reopen(prefix), [prefix]);
  const { items } = reader.listing;
  const [refreshes, setRefreshes] = useState(0);
  const refresh = (): void => {
    setRefreshes((last) => last + 1);
    folders.refresh();
    reader.act("reset");
  };
  const change = (changes: Partial<Params>): void => {
    const displayOnly = "columns" in changes || "live" in changes || "delimiter" in changes;
    go(addressOf({ ...params, ...changes }), displayOnly);
  };
  const shared = { folders, session, prefix, params, change };
  const [writable] = scopesOf(prefix, session.write);
  const exact = !invalid && query.contains === "";
  return (
    <>
      <div>
        <Breadcrumbs path={prefix} params={params} />
        <PageHeader
          title={titleOf(params)}
          actions={
            <>
              {exact && (
                <PrefixActions
                  prefix={start}
                  filter={filter}
                  ignoreCase={ignoreCase}
                  asTime={asTime}
                  columns={params.columns}
                  session={session}
                  onChange={refresh}
                />
              )}
              {writable !== undefined && (
                <Button variant="primary" icon={Plus} href={address("new", { key: writable })}>
                  New document
                </Button>
              )}
            </>
          }
        >
          <Total {...shared} />
        </PageHeader>
        {session.canRead(start) && !invalid && (
          <p class="browse-scope">{scopeOf(query, session.canWrite(start))}</p>
        )}
      </div>
      <div class="browse">
        <div class="browse-side card">
          <DelimiterChoice {...shared} />
          <Tree {...shared} key={delimiter} prefix="" />
        </div>
        <div class="browse-main">
          {searchable && <Toolbar {...shared} items={items} refresh={refresh} />}
          {invalid && <Notice tone="bad">This filter cannot be applied. Edit or remove it.</Notice>}
          {unsortable && searchable && <Notice tone="bad">{sortProblem(sortable)}</Notice>}
          {/* Neither a build nor a new index helps if the chosen index is unsuitable. */}
          {reader.failure && index === "" && needsIndex(reader.failure) ? (
            <IndexNeeded
              key={reader.failure.metadata.command}
              error={reader.failure}
              order={sort.map(fieldName).join(", ")}
              admin={session.admin}
              retry={() => reader.act("reset")}
            />
          ) : (
            <Failure error={reader.failure} retry={refresh} />
          )}
          {params.totals && searchable && !invalid && (
            <WithPages>
              {({ TotalsPanel }) => (
                <TotalsPanel {...shared} key={refreshes} items={items} query={query} />
              )}
            </WithPages>
          )}
          {params.live && query.scopes.length > 0 && <LiveChanges state={reader} />}
          {!recursive && <Subfolders {...shared} key={prefix} />}
          {query.delimiter && <DelimiterHint {...shared} keys={items.map(({ key }) => key)} />}
          {searchable && !invalid && !unsortable && (
            <Results
              {...shared}
              query={query}
              reader={reader}
              alwaysFlat={alwaysFlat || !session.canRead(prefix)}
              sortable={sortable}
            />
          )}
          {!searchable && (
            <Card>
              <Empty
                icon={Lock}
                title={
                  writable === undefined
                    ? "Your role has no access to these keys"
                    : "You can write here, but not read"
                }
              />
            </Card>
          )}
          {exact && session.canRead(start) && <CliHint command={commandOf(query, params)} />}
        </div>
      </div>
    </>
  );
}

function sortProblem(sortable: boolean): string {
  return sortable
    ? `A sort needs 1 to ${FIELDS_MAX} valid fields. Remove the others.`
    : "Sorting needs the permission to read this whole folder. Open one of your folders, or remove the sort.";
}

/** Keeps the end of a long prefix. */
function abbreviated(prefix: string): string {
  return visibleKeyText(keyText(prefix).replace(/^.+(.{32})$/su, "…$1"));
}

function titleOf({ prefix, delimiter }: Params): string {
  const isFolder = delimiter !== "" && prefix.endsWith(delimiter);
  return prefix ? abbreviated(prefix) + (isFolder ? "" : "…") : "Documents";
}

/** Describes the keys that the bulk actions cover, which are more than the table shows. */
function scopeOf(query: Query, writable: boolean): string {
  const { prefix, contains } = query;
  const actions = writable ? "Export and delete cover" : "Export covers";
  if (contains) {
    return "Bulk actions are unavailable for a “contains” search.";
  }
  const keys = isFiltered(query) ? "all matching keys" : "all keys";
  return `${actions} ${keys}${prefix && ` that start with “${abbreviated(prefix)}”`}, including subfolders.`;
}

function commandOf(
  { prefix, delimiter, sort, ignoreCase, asTime, index }: Query,
  { where }: Params,
): string {
  const option = (name: string, value: string): string =>
    value && ` --${name}${value.startsWith("-") ? "=" : " "}${quoted(value)}`;
  return [
    keyCommand(`${delimiter ? "range" : "scan"} --limit ${PAGE_ROWS}`),
    option("prefix", keyText(prefix)),
    option("delimiter", keyText(delimiter)),
    ...where.map((test) => option("where", test)),
    option("order-by", sort.map(fieldName).join(",")),
    option("ignore-case", ignoreCase.map(fieldName).join(",")),
    option("as-time", asTime.map(fieldName).join(",")),
    option("index", index),
  ].join("");
}
