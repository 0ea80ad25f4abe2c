// One page of documents with its progress, its pagination and its empty states.

import { ChevronLeft, ChevronRight, ChevronsLeft, Folder, SearchX } from "lucide";
import { useEffect } from "preact/hooks";

import type { Session } from "../session.js";
import { count, several } from "../text.js";
import { Button, Empty, Loading } from "../ui/index.js";
import { MatchTotal } from "./counts.js";
import { formatTest, parseTest, withOtherType } from "./filter.js";
import { TestText } from "./filter-form.js";
import type { Folders } from "./folders.js";
import type { Query } from "./listing.js";
import { memory, rememberPredecessor } from "./memory.js";
import { type ControlProps, FIRST_PAGE, isSearch, type Params } from "./params.js";
import { PlanSummary } from "./plan.js";
import { columnsOf, DocumentTable } from "./table.js";
import type { ReaderView } from "./use-reader.js";

type ResultsProps = ControlProps & {
  folders: Folders;
  session: Session;
  query: Query;
  reader: ReaderView;
  alwaysFlat: boolean;
  sortable: boolean;
};

export function Results(props: ResultsProps) {
  const { params, change, reader, sortable } = props;
  const { listing, reading, failure } = reader;
  const items = params.before ? listing.items.toReversed() : listing.items;
  const hasPrevious = params.before ? listing.more : params.after !== "";
  const hasNext = params.before !== "" || listing.more;
  const turn = (to: Partial<Params> | false) => ({
    small: true,
    // Unlike `disabled`, this keeps the focus on the button while the next page loads.
    "aria-disabled": !to,
    onClick(): void {
      if (to) {
        change({ ...FIRST_PAGE, ...to });
      }
    },
  });
  const [first, last] = [items[0], items.at(-1)];
  const { nextToken = "" } = listing;
  const predecessor = memory.predecessors.get(params.after);
  const sorted = params.sort.length > 0;
  const previous = sorted
    ? predecessor !== undefined && { after: predecessor }
    : !!first && { before: first.key };
  const next = !!last && { after: sorted ? nextToken : last.key };
  useEffect(() => {
    if (listing.more && nextToken) {
      rememberPredecessor(nextToken, params.after);
    }
  }, [listing]);

  // The headings stay while a new order loads, so that the one that was activated keeps the focus.
  const keepsHeadings = sortable && listing.resume && columnsOf(params).length > 0;
  return (
    <div class="card">
      <div class="browse-bar row">
        <span role="status">{summary(props)}</span>
        {isSearch(params) && (hasPrevious || hasNext) && <MatchTotal {...props} />}
        {listing.resume && listing.requests > 0 && !failure && (
          <Button small onClick={() => reader.act(reading ? "pause" : "extend")}>
            {reading ? "Stop" : "Keep searching"}
          </Button>
        )}
        <span class="grow" />
        {params.delimiter && (
          <label class="check">
            <input
              type="checkbox"
              checked={params.flat || props.alwaysFlat}
              disabled={props.alwaysFlat}
              onChange={() => change({ ...FIRST_PAGE, flat: !params.flat })}
            />
            Include subfolders
          </label>
        )}
        <div class="row">
          <Button
            icon={ChevronsLeft}
            label="First page"
            {...turn((hasPrevious || (params.before !== "" && !first)) && {})}
          />
          <Button icon={ChevronLeft} label="Previous page" {...turn(hasPrevious && previous)} />
          <Button icon={ChevronRight} label="Next page" {...turn(hasNext && next)} />
        </div>
      </div>
      {listing.plan && (
        <PlanSummary
          plan={listing.plan}
          admin={props.session.admin}
          retry={() => reader.act("reset")}
        />
      )}
      {(items.length > 0 || keepsHeadings) && (
        <DocumentTable {...props} items={items} changed={reader.changed} />
      )}
      {items.length === 0 && (listing.resume ? reading && <Loading /> : <NoDocuments {...props} />)}
    </div>
  );
}

function summary({ params, reader: { listing, reading } }: ResultsProps): string {
  const { items, more, resume, requests, received } = listing;
  const found = several(items.length, isSearch(params) ? "matching document" : "document");
  if (!resume) {
    return more || params.after || params.before ? `${found} on this page` : found;
  }
  const progress =
    params.where.length > 0
      ? `${count(requests)} ${requests === 1 ? "batch" : "batches"} of keys`
      : several(received, "key");
  return requests === 0
    ? ""
    : `${reading ? "Searching" : "Incomplete"}: ${items.length} found in ${progress}`;
}

function NoDocuments({ params, change, reader }: ResultsProps) {
  const { prefix, search, where, contains } = params;
  if (params.after || params.before) {
    return (
      <Empty
        title="No more documents"
        actions={<Button onClick={() => change(FIRST_PAGE)}>Go to the start</Button>}
      />
    );
  }
  if (isSearch(params)) {
    const retyped = where.map((text) => {
      const test = parseTest(text);
      const other = test && withOtherType(test);
      return (
        other && (
          <Button
            key={text}
            onClick={() =>
              change({ where: where.map((old) => (old === text ? formatTest(other) : old)) })
            }
          >
            Try <TestText test={other} />
          </Button>
        )
      );
    });
    return (
      <Empty
        icon={SearchX}
        title="No documents match"
        actions={
          <>
            {search && !contains && (
              <Button onClick={() => change({ contains: true })}>Try “contains”</Button>
            )}
            {prefix && (
              <Button onClick={() => change({ prefix: "", index: "" })}>Search all keys</Button>
            )}
            {retyped}
            <Button onClick={() => change({ search: "", where: [], index: "" })}>Clear</Button>
          </>
        }
      >
        {params.ignoreCase.length === 0 && "Matching is case-sensitive."}
      </Empty>
    );
  }
  if (reader.listing.hasFolders) {
    return (
      <Empty
        icon={Folder}
        title="All documents here are in subfolders"
        actions={<Button onClick={() => change({ flat: true })}>List them all</Button>}
      />
    );
  }
  return prefix ? (
    <Empty
      title="No keys start with this prefix"
      actions={
        <Button onClick={() => change({ prefix: "", search: prefix, contains: true })}>
          Find keys that contain it
        </Button>
      }
    />
  ) : (
    <Empty title="Nothing is stored yet" />
  );
}
