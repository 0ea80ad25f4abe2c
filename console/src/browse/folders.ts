// A cache of subfolders and key counts, shared by the tree and the table.

import { kvService } from "../api.js";
import { requestTests } from "./filter.js";
import { compareKeys, folderOf } from "./keys.js";
import type { Query } from "./listing.js";
import { countMatches } from "./matches.js";
import { PagedRead, Queue } from "./paged.js";
import { type Source, TIMEOUT_MS } from "./source.js";

/** No value is less than the empty string, so a Range with this filter returns only folders. */
const NO_DOCUMENTS = requestTests([{ path: [], operator: "<", operand: '""' }]).filter;
const FOLDERS_PER_PAGE = 100;
/** A request examines up to 100,000 keys. */
const FOLDER_REQUESTS = 50;
const CACHED_MAX = 2_000;
/** In live mode, a folder is read again at most this often. */
const REFRESH_MS = 2_000;

export class Folders {
  readonly #levels = new Map<string, PagedRead<string[]>>();
  readonly #counts = new Map<string, PagedRead<number>>();
  readonly #levelQueue = new Queue();
  readonly #countQueue = new Queue();
  readonly #stale = new Set<PagedRead<string[]> | PagedRead<number>>();
  #matches: PagedRead<number> | undefined;

  constructor(
    readonly source: Source,
    readonly delimiter: string,
  ) {}

  /** The subfolders of a readable prefix. */
  level(prefix: string): PagedRead<string[]> | undefined {
    const { source, delimiter } = this;
    const create = () =>
      new PagedRead<string[]>(this.#levelQueue, FOLDER_REQUESTS, async (last, signal) => {
        const known = last?.value ?? [];
        const limit = FOLDERS_PER_PAGE - (known.length % FOLDERS_PER_PAGE);
        const pageToken = last?.token ?? "";
        const { prefixes, nextPageToken } = await source.range(
          { prefix, delimiter, filter: NO_DOCUMENTS, keysOnly: true, limit, pageToken },
          signal,
        );
        const value = [...known, ...prefixes];
        const enough = (known.length % FOLDERS_PER_PAGE) + prefixes.length >= FOLDERS_PER_PAGE;
        return { value, token: nextPageToken, enough };
      });
    return delimiter ? cached(this.#levels, prefix, create) : undefined;
  }

  /** The number of keys with a readable prefix. It pauses after one request. */
  count(prefix: string): PagedRead<number> {
    const create = () =>
      new PagedRead<number>(this.#countQueue, 1, async (last, signal) => {
        const request = { prefix, pageToken: last?.token ?? "" };
        const page = await kvService.count(request, { signal, timeoutMs: TIMEOUT_MS });
        return { value: (last?.value ?? 0) + Number(page.count), token: page.nextPageToken };
      });
    return cached(this.#counts, prefix, create);
  }

  /** Starts a count of a search's matches, which is refreshed in place of the previous search's. */
  matches(query: Query): PagedRead<number> {
    this.#matches = countMatches(this.source, query);
    return this.#matches;
  }

  refresh(): void {
    this.#matches?.refresh();
    for (const read of [...this.#levels.values(), ...this.#counts.values()]) {
      read.refresh();
    }
  }

  /** Reads a folder again if that takes one request, so that the cache agrees with the table. */
  reopen(prefix: string): void {
    for (const read of [this.#levels.get(prefix), this.#counts.get(prefix)]) {
      if (read?.requests === 1 && read.shown?.token === "") {
        read.refresh();
      }
    }
  }

  /** Schedules a refresh of the reads that a change to this key may have outdated. */
  invalidate(key: string, removed: boolean): void {
    if (this.#matches && !this.#matches.shown?.token) {
      this.#schedule(this.#matches);
    }
    for (const [prefix, count] of this.#counts) {
      // A lower bound such as "1,000,000+" is too expensive to follow.
      if (key.startsWith(prefix) && !count.shown?.token) {
        this.#schedule(count);
      }
    }
    for (const [prefix, level] of this.#levels) {
      const folder = folderOf(key, prefix, this.delimiter);
      const { value = [], token = "" } = level.shown ?? {};
      if (folder && (token === "" || compareKeys(folder, value.at(-1) ?? "") <= 0)) {
        // A removal rarely empties a folder, so it does not justify repeating a long scan.
        if (removed ? level.requests <= 1 : !value.includes(folder)) {
          this.#schedule(level);
        }
      }
    }
  }

  #schedule(read: PagedRead<string[]> | PagedRead<number>): void {
    if (!this.#stale.has(read)) {
      this.#stale.add(read);
      setTimeout(() => {
        this.#stale.delete(read);
        if (read.busy && read.displayed) {
          this.#schedule(read);
        } else {
          read.refresh();
        }
      }, REFRESH_MS);
    }
  }
}

function cached<T>(
  reads: Map<string, PagedRead<T>>,
  prefix: string,
  create: () => PagedRead<T>,
): PagedRead<T> {
  for (const [oldest, { displayed }] of reads) {
    if (reads.size < CACHED_MAX) {
      break;
    }
    if (!displayed) {
      reads.delete(oldest);
    }
  }
  const read = reads.get(prefix) ?? create();
  reads.set(prefix, read);
  return read;
}
