// The data browser's state in the URL, and the remembered delimiter.

import { address, type Route } from "../route.js";
import { persisted } from "../store.js";

export interface Params {
  readonly prefix: string;
  /** Empty if keys are not grouped into folders. */
  readonly delimiter: string;
  readonly search: string;
  /** Whether `search` may occur anywhere after the prefix. */
  readonly contains: boolean;
  readonly where: readonly string[];
  readonly columns: readonly string[];
  /** Whether the user has chosen to include subfolders. */
  readonly flat: boolean;
  readonly live: boolean;
  /** The field by which the documents are sorted. Empty for key order. */
  readonly sort: string;
  readonly descending: boolean;
  /** The key after which the page starts or, with `sort`, its page token. */
  readonly after: string;
  readonly before: string;
}

export const FIRST_PAGE = { after: "", before: "" };
export const KEY_ORDER = { ...FIRST_PAGE, sort: "", descending: false };
/** The maximum number of tests, as on the server, and of columns. */
export const TERMS_MAX = 32;

const NO_DELIMITER = "none";
const remembered = persisted("localStorage", "delimiter");

export function rememberDelimiter(delimiter: string): void {
  remembered.set(delimiter === "/" ? "" : delimiter || NO_DELIMITER);
}

/** The props of a control that changes the view. */
export interface ControlProps {
  readonly params: Params;
  change(changes: Partial<Params>): void;
}

export function paramsOf(route: Route): Params {
  const lines = (name: string) => [...new Set(route.field(name).split("\n"))].filter(Boolean);
  const delimiter = route.field("delimiter") || remembered.value || "/";
  const sort = route.field("sort");
  return {
    prefix: route.field("prefix"),
    delimiter: delimiter === NO_DELIMITER ? "" : delimiter,
    search: route.field("search"),
    contains: route.field("match") === "contains",
    where: lines("where"),
    columns: lines("columns").slice(0, TERMS_MAX),
    flat: route.field("flat") !== "",
    live: route.field("live") !== "",
    sort,
    descending: sort !== "" && route.field("order") === "desc",
    after: route.field("after"),
    before: sort ? "" : route.field("before"),
  };
}

export function addressOf(params: Params): string {
  const { prefix, delimiter, search, after, before } = params;
  const isDefault = delimiter === "/" && remembered.value === "";
  return address("keys", {
    prefix,
    delimiter: isDefault ? "" : delimiter || NO_DELIMITER,
    search,
    match: params.contains ? "contains" : "",
    where: params.where.join("\n"),
    columns: params.columns.join("\n"),
    flat: params.flat ? "yes" : "",
    live: params.live ? "yes" : "",
    sort: params.sort,
    order: params.descending ? "desc" : "",
    after,
    before,
  });
}

/** Drops the search, filter, columns and sort, because another folder has other kinds of documents. */
export function folderAddress(params: Params, prefix: string): string {
  return addressOf({ ...params, ...KEY_ORDER, prefix, search: "", where: [], columns: [] });
}

/** Returns the order after a click on a column's heading: ascending, descending, then key order. */
export function nextOrder({ sort, descending }: Params, field: string): typeof KEY_ORDER {
  const same = sort === field;
  return same && descending ? KEY_ORDER : { ...FIRST_PAGE, sort: field, descending: same };
}

/** Searches and filters always include subfolders. */
export function isSearch({ search, where }: Params): boolean {
  return search !== "" || where.length > 0;
}
