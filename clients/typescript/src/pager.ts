// Reads the pages of a range, scan or query on demand, up to the limit.

import type { Clock } from "./calls.js";

/** A third of the minute after which the server releases an unused snapshot. */
const SNAPSHOT_RENEWAL_MS = 20_000;

export interface Page<T> {
  readonly items: T[];
  readonly nextPageToken: string;
}

export class Pager<T> {
  /** The items that were fetched, but not yet yielded. */
  readonly #buffer: T[] = [];
  #token = "";
  /** When the last page arrived. */
  #arrived = 0;
  #done = false;

  /**
   * `left` is the part of the limit that has not been fetched. `fetch` reads one page of at most `atMost` items, which
   * may be infinite.
   */
  constructor(
    private readonly clock: Clock,
    private left: number,
    private readonly fetch: (atMost: number, pageToken: string) => Promise<Page<T>>,
  ) {}

  /** True once the last page has arrived, or the limit is reached. */
  get done(): boolean {
    return this.#done;
  }

  /** Appends the next page to the buffer. */
  async read(atMost = this.left): Promise<void> {
    const { items, nextPageToken } = await this.fetch(atMost, this.#token);
    for (const item of items.slice(0, this.left)) {
      this.#buffer.push(item);
      this.left--;
    }
    this.#token = nextPageToken;
    this.#arrived = this.clock.now();
    this.#done = nextPageToken === "" || this.left === 0;
  }

  /**
   * Yields the remaining items, and calls `check` before each. An empty page is not the end, because a filter may have
   * rejected all of its keys. `renewsSnapshot` keeps the server's snapshot alive while a page is consumed slowly.
   */
  async *items(check: () => void, renewsSnapshot = false): AsyncGenerator<T, void, undefined> {
    while (this.#buffer.length > 0 || !this.#done) {
      if (this.#buffer.length === 0) {
        await this.read();
        continue;
      }

      // Any request renews the snapshot. Reading only one item keeps the buffer from growing.
      if (renewsSnapshot && !this.#done && this.clock.now() - this.#arrived >= SNAPSHOT_RENEWAL_MS) {
        await this.read(1);
      }
      check();
      yield this.#buffer.shift() as T;
    }
  }
}
