// The data browser's state in the URL, and the remembered delimiter.

import { address, type Route } from "../route.js";
import { persisted } from "../store.js";
import { formatPath, parsePath, pointerOf } from "./fields.js";
import { isUnary, parseTest } from "./filter.js";

export interface SortField {
  readonly field: string;
  readonly descending: boolean;
}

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
  /** Empty for key order. */
  readonly sort: readonly SortField[];
  /** The fields whose case the filter and the sort ignore. */
  readonly ignoreCase: readonly string[];
  /** The fields that compare as RFC 3339 times. */
  readonly asTime: readonly string[];
  /** Whether the totals are shown. */
  readonly totals: boolean;
  /** The fields of the totals. */
  readonly totalFields: readonly string[];
  /** Empty if the totals are not grouped. */
  readonly groupBy: string;
  /** Empty if the server chooses the index. */
  readonly index: string;
  /** The key after which the page starts or, with `sort`, its page token. */
  readonly after: string;
  readonly before: string;
}

/** The options that change how a field's strings compare. A field can have one of them. */
export type Collation = "ignoreCase" | "asTime";

export const NO_TOTALS = { totals: false, totalFields: [], groupBy: "" };
export const FIRST_PAGE = { after: "", before: "" };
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

/** Gives all spellings of a field, such as `/a/b` and `a.b`, the same name. */
function normalized(field: string): string {
  const path = parsePath(field);
  return path ? formatPath(path) : field;
}

/** Returns the fields whose values the query compares. */
function comparedFields({ where, sort }: Pick<Params, "where" | "sort">): string[] {
  const tested = where
    .flatMap((text) => parseTest(text) ?? [])
    .filter(({ operator }) => !isUnary(operator))
    .map(({ path }) => formatPath(path));
  return [...new Set([...tested, ...sort.map(({ field }) => field)])];
}

/** Returns the fields of the query and of the totals that can have a collation. */
export function collatableFields(params: Params, collation: Collation): string[] {
  const totalled = collation === "asTime" ? params.totalFields : [];
  return [...new Set([...comparedFields(params), params.groupBy, ...totalled])].filter(Boolean);
}

/** Returns the fields that have a collation and are in use. The server rejects any others. */
function collatedFields(params: Params, collation: Collation): string[] {
  return collatableFields(params, collation).filter((field) => params[collation].includes(field));
}

/** Converts fields to JSON Pointers, and omits invalid fields. */
export function pointersOf(fields: readonly string[]): string[] {
  return fields.map(parsePath).flatMap((path) => (path ? pointerOf(path) : []));
}

/** Returns the collations of a request, as JSON Pointers. */
export function collationsOf(params: Params): Record<Collation, string[]> {
  return {
    ignoreCase: pointersOf(collatedFields(params, "ignoreCase")),
    asTime: pointersOf(collatedFields(params, "asTime")),
  };
}

export function paramsOf(route: Route): Params {
  const lines = (name: string) => [...new Set(route.field(name).split("\n"))].filter(Boolean);
  const delimiter = route.field("delimiter") || remembered.value || "/";
  const fields = (name: string) => [...new Set(lines(name).map(normalized))];

  const where = lines("where");
  const directions = route.field("order").split("\n");
  const sort = fields("sort").map((field, at) => ({
    field,
    descending: directions[at] === "desc",
  }));
  const params: Params = {
    prefix: route.field("prefix"),
    delimiter: delimiter === NO_DELIMITER ? "" : delimiter,
    search: route.field("search"),
    contains: route.field("match") === "contains",
    where,
    columns: fields("columns").slice(0, TERMS_MAX),
    flat: route.field("flat") !== "",
    live: route.field("live") !== "",
    sort,
    ignoreCase: fields("nocase"),
    asTime: fields("time"),
    totals: ["totals", "sum", "group"].some(route.field),
    totalFields: fields("sum"),
    groupBy: normalized(route.field("group")),
    index: route.field("index"),
    after: route.field("after"),
    before: sort.length > 0 ? "" : route.field("before"),
  };
  return {
    ...params,
    ignoreCase: collatedFields(params, "ignoreCase"),
    asTime: collatedFields(params, "asTime"),
  };
}

export function addressOf(params: Params): string {
  const { prefix, delimiter, search, sort, index, after, before } = params;
  const directions = sort.map(({ descending }) => (descending ? "desc" : "asc"));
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
    sort: sort.map(({ field }) => field).join("\n"),
    order: directions.includes("desc") ? directions.join("\n") : "",
    nocase: collatedFields(params, "ignoreCase").join("\n"),
    time: collatedFields(params, "asTime").join("\n"),
    totals: params.totals ? "yes" : "",
    sum: params.totalFields.join("\n"),
    group: params.groupBy,
    index,
    after,
    before,
  });
}

/** Drops the query and the columns, because another folder has other kinds of documents. */
export function folderAddress(params: Params, prefix: string): string {
  const cleared = { ...FIRST_PAGE, search: "", where: [], columns: [], sort: [], index: "" };
  return addressOf({ ...params, ...cleared, ...NO_TOTALS, prefix });
}

/** Sets the direction of a field, and appends the field if the sort lacks it. */
export function withSortField(sort: Params["sort"], next: SortField): SortField[] {
  const updated = sort.map((other) => (other.field === next.field ? next : other));
  return updated.includes(next) ? updated : [...sort, next];
}

/**
 * Returns the sort after a click on a column's heading: ascending, descending, then without that
 * field. A new field replaces the sort, unless `append` is set.
 */
export function nextSort(sort: Params["sort"], field: string, append: boolean): SortField[] {
  const current = sort.find((other) => other.field === field);
  return current?.descending
    ? sort.filter((other) => other !== current)
    : withSortField(current || append ? sort : [], { field, descending: current !== undefined });
}

/** Searches and filters always include subfolders. */
export function isSearch({ search, where }: Params): boolean {
  return search !== "" || where.length > 0;
}
