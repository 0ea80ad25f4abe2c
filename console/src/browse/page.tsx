// The data browser: a folder tree beside a table of documents.

import { Lock, Plus } from "lucide";
import { useLayoutEffect, useMemo } from "preact/hooks";

import { kvService } from "../api.js";
import { usePolled } from "../load.js";
import { address, go } from "../route.js";
import { quoted, visibleKey } from "../text.js";
import { PrefixActions } from "../transfer/actions.js";
import {
  Button,
  Card,
  CliHint,
  Empty,
  Failure,
  Loading,
  Notice,
  PageHeader,
  type PageProps,
} from "../ui/index.js";
import { Breadcrumbs } from "./breadcrumbs.js";
import { Total } from "./counts.js";
import { DelimiterChoice, DelimiterHint } from "./delimiter.js";
import { fieldTest, parseTest } from "./filter.js";
import { Folders } from "./folders.js";
import { scopesOf } from "./keys.js";
import { PAGE_ROWS, type Query } from "./listing.js";
import { LiveChanges } from "./live.js";
import { bindMemory, memory } from "./memory.js";
import { addressOf, isSearch, type Params, paramsOf } from "./params.js";
import { Results } from "./results.js";
import { createSource, TIMEOUT_MS } from "./source.js";
import { Subfolders } from "./subfolders.js";
import { Toolbar } from "./toolbar.js";
import { Tree } from "./tree.js";
import { useReader } from "./use-reader.js";
import "./browse.css";

const VERSION_POLL_MS = 30_000;

export function BrowsePage(props: PageProps) {
  bindMemory(props.session);
  // Release 0.2.0 would silently ignore a filter or a delimiter, so the version must be known first.
  const {
    value: queries = memory.queries,
    failure,
    again,
  } = usePolled(async (signal) => {
    memory.queries ||=
      (await kvService.getRing({}, { signal, timeoutMs: TIMEOUT_MS })).clusterVersion >= 3;
    return memory.queries;
  }, VERSION_POLL_MS);
  if (queries !== undefined) {
    return <Browser {...props} queries={queries} />;
  }
  return (
    <>
      <PageHeader title="Documents" />
      {failure ? <Failure error={failure} retry={again} /> : <Loading />}
    </>
  );
}

function Browser({ route, session, queries }: PageProps & { queries: boolean }) {
  const params = paramsOf(route);
  const { prefix, delimiter, search, where } = params;
  const folders = useMemo(
    () => new Folders(createSource(queries), delimiter),
    [queries, delimiter, session],
  );
  const filter = where.flatMap((text) => parseTest(text) ?? []);
  const invalid = filter.length < where.length || (filter.length > 0 && !queries);
  const recursive = params.flat || isSearch(params) || delimiter === "";
  const start = params.contains ? prefix : prefix + search;
  const searchable = scopesOf(prefix, session.read).length > 0;
  const query: Query = {
    prefix: start,
    scopes: invalid ? [] : scopesOf(start, session.read),
    // Above the user's own prefixes, the table lists all keys within them.
    delimiter: recursive || !session.canRead(prefix) ? "" : delimiter,
    contains: params.contains ? search : "",
    filter: filter.map(fieldTest),
    cursor: params.before || params.after,
    reverse: params.before !== "",
  };
  const reader = useReader(query, folders, params.live);
  useLayoutEffect(() => void scrollTo(0, 0), [prefix, query.cursor]);
  useLayoutEffect(() => folders.reopen(prefix), [prefix]);
  const { items } = reader.listing;
  const refresh = (): void => {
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
          {!queries && (
            <Notice>
              Filters and counts need cluster version 3. Finish the upgrade to use them.
            </Notice>
          )}
          {invalid && <Notice tone="bad">This filter cannot be applied. Edit or remove it.</Notice>}
          <Failure error={reader.failure} retry={refresh} />
          {params.live && query.scopes.length > 0 && <LiveChanges state={reader} />}
          {!recursive && <Subfolders {...shared} key={prefix} />}
          {query.delimiter && <DelimiterHint {...shared} keys={items.map(({ key }) => key)} />}
          {searchable && !invalid && (
            <Results
              {...shared}
              reader={reader}
              alwaysFlat={isSearch(params) || !session.canRead(prefix)}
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

/** Keeps the end of a long prefix. */
function abbreviated(prefix: string): string {
  return visibleKey(prefix.replace(/^.+(.{32})$/su, "…$1"));
}

function titleOf({ prefix, delimiter }: Params): string {
  const isFolder = delimiter !== "" && prefix.endsWith(delimiter);
  return prefix ? abbreviated(prefix) + (isFolder ? "" : "…") : "Documents";
}

/** Describes the keys that the bulk actions cover, which are more than the table shows. */
function scopeOf({ prefix, contains, filter }: Query, writable: boolean): string {
  const actions = writable ? "Export and delete cover" : "Export covers";
  if (contains) {
    return "Bulk actions are unavailable for a “contains” search.";
  }
  const keys = filter.length > 0 ? "all matching keys" : "all keys";
  return `${actions} ${keys}${prefix && ` that start with “${abbreviated(prefix)}”`}, including subfolders.`;
}

function commandOf({ prefix, delimiter }: Query, { where }: Params): string {
  const option = (name: string, value: string): string =>
    value && ` --${name}${value.startsWith("-") ? "=" : " "}${quoted(value)}`;
  return [
    `${delimiter ? "range" : "scan"} --limit ${PAGE_ROWS}`,
    option("prefix", prefix),
    option("delimiter", delimiter),
    ...where.map((test) => option("where", test)),
  ].join("");
}
