// Loads the table's page and, in live mode, keeps it current.
//
// Live mode takes a watch token before it lists the keys, and then polls from that token, so no
// change falls between the two. It uses Poll instead of Watch because a browser buffers a stream
// without bound, while a poll returns only one batch at a time. If changes arrive faster than the
// page consumes them, or the token expires, it takes a new token and lists the keys again.
//
// An event does not reveal a document's place in a sorted page, and Poll can neither test membership
// nor ignore case, so for those queries every batch of changes causes the page to be read again.

import { EventKind } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { errorOf, type KvError, kvService, passes } from "../api.js";
import type { Folders } from "./folders.js";
import {
  advance,
  applyChanges,
  type Change,
  isFiltered,
  type Listing,
  matchesSearch,
  PAGE_ROWS,
  type Query,
  UNREAD,
} from "./listing.js";
import { advanceSorted } from "./sorted.js";
import { RETRY_MS, sleep, TIMEOUT_MS } from "./source.js";

/** A search pauses after this many requests. */
const REQUESTS = 100;
const POLL_PAUSE_MS = 200;
const REREAD_PAUSE_MS = 1_000;
const POLL_WAIT_SECONDS = 10;
/** A batch of this size suggests that more changes are waiting. */
const FLOOD = { events: 1_000, characters: 512 << 10, pauseMs: 1_000 };
const RECENT_MAX = 3;

const KINDS: Partial<Record<EventKind, Change["kind"]>> = {
  [EventKind.PUT]: "written",
  [EventKind.DELETED]: "deleted",
  [EventKind.EXPIRED]: "expired",
  [EventKind.UNMATCHED]: "unmatched",
};

export interface ReaderState {
  readonly listing: Listing;
  readonly reading: boolean;
  readonly failure: KvError | undefined;
  readonly live: "off" | "following" | "flooded";
  /** The latest changes anywhere below the prefix, newest first. */
  readonly recent: readonly { kind: Change["kind"]; key: string; at: number }[];
  /** The displayed keys that have changed in live mode. */
  readonly changed: ReadonlySet<string>;
}

export class Reader {
  state: ReaderState = {
    listing: UNREAD,
    reading: true,
    failure: undefined,
    live: "off",
    recent: [],
    changed: new Set(),
  };
  /** Differs from the displayed listing while the page is being read again. */
  #listing = UNREAD;
  #budget = REQUESTS;
  #token = "";
  #render = (): void => undefined;

  constructor(private readonly query: Query) {}

  /** Makes the next `run` read the page again. */
  reset(): void {
    this.#listing = UNREAD;
    this.#token = "";
  }

  /** Makes the next `run` leave the search where it is. */
  pause(): void {
    this.#budget = Math.max(this.#listing.requests, 1);
  }

  /** Makes the next `run` continue a paused search. */
  extend(): void {
    this.#budget += REQUESTS;
    if (this.#token) {
      // Changes after the last row were dropped, and some of those keys were already searched.
      this.reset();
    }
  }

  /** Returns when the page is read or, in live mode, when `signal` is aborted. */
  async run(
    folders: Folders,
    live: boolean,
    signal: AbortSignal,
    render: () => void,
  ): Promise<void> {
    this.#render = render;
    if (!live) {
      this.#token = "";
      this.#show({ live: "off", recent: [], changed: new Set(), failure: undefined });
    }
    while (!signal.aborted) {
      try {
        if (live && !this.#token) {
          await this.#subscribe(folders, signal);
        }
        await this.#list(folders, signal);
        if (!live) {
          return;
        }
        await this.#follow(folders, signal);
      } catch (thrown) {
        if (signal.aborted) {
          return;
        }
        const failure = errorOf(thrown);
        if (failure.reason === "TOKEN_EXPIRED") {
          this.reset();
        } else {
          this.#show({ failure, reading: false });
          if (!passes(failure)) {
            return;
          }
        }
        await sleep(RETRY_MS);
      }
    }
  }

  /** Takes a token for the current position, and discards what was read before it. */
  async #subscribe(folders: Folders, signal: AbortSignal): Promise<void> {
    try {
      this.#token = (await this.#poll(0, signal)).token;
    } catch (thrown) {
      // If watches are disabled, the keys can still be shown below the error.
      signal.throwIfAborted();
      await this.#list(folders, signal);
      throw thrown;
    }
    this.#listing = UNREAD;
    if (this.state.live !== "flooded") {
      folders.refresh();
    }
  }

  async #list({ source }: Folders, signal: AbortSignal): Promise<void> {
    const unfinished = () =>
      this.#listing.resume !== undefined && this.#listing.requests < this.#budget;
    const step = this.query.sort.length === 0 ? advance : advanceSorted;
    while (unfinished()) {
      this.#show({ reading: true });
      const listing = await step(source, this.query, this.#listing, signal);
      signal.throwIfAborted();
      this.#listing = listing;
      const caughtUp = listing.requests > this.state.listing.requests;
      this.#show({ failure: undefined, ...(caughtUp && { listing }) });
    }
    this.#show({ listing: this.#listing, reading: false });
  }

  async #poll(wait: number, signal: AbortSignal) {
    const { scopes, ignoreCase, asTime } = this.query;
    const collated = [...ignoreCase, ...asTime];
    const filter = this.query.filter.filter(({ pointer }) => !collated.includes(pointer));
    const response = await kvService.poll(
      { prefixes: [...scopes], filter, token: this.#token, wait },
      { signal, timeoutMs: TIMEOUT_MS },
    );
    signal.throwIfAborted();
    return response;
  }

  /** Waits for one batch of changes, and applies it. */
  async #follow(folders: Folders, signal: AbortSignal): Promise<void> {
    if (this.state.live === "off") {
      this.#show({ live: "following" });
    }
    const wasFlooded = this.state.live === "flooded";
    const { sort, membership, ignoreCase, asTime } = this.query;
    const rereads = sort.length + membership.length + ignoreCase.length + asTime.length > 0;
    await sleep(wasFlooded ? FLOOD.pauseMs : rereads ? REREAD_PAUSE_MS : POLL_PAUSE_MS);
    const wait = wasFlooded || this.state.failure ? 1 : POLL_WAIT_SECONDS;
    const { events, token } = await this.#poll(wait, signal);
    const changes = events.flatMap(({ kind, item }): Change[] =>
      item && KINDS[kind] ? [{ kind: KINDS[kind], item }] : [],
    );
    const size = changes.reduce(
      (sum, { item }) => sum + item.key.length + (item.content.value?.length ?? 0),
      0,
    );
    const flooded = changes.length >= FLOOD.events || size >= FLOOD.characters;
    const before = this.#listing;
    const listing = rereads ? before : applyChanges(this.query, before, changes);
    this.#listing = listing;
    this.#token = token;
    this.#show({
      listing,
      recent: this.#recent(changes),
      live: flooded ? "flooded" : "following",
      failure: undefined,
    });
    for (const { kind, item } of changes.slice(-FLOOD.events)) {
      folders.invalidate(item.key, kind === "deleted" || kind === "expired");
    }
    if (wasFlooded && !flooded) {
      folders.refresh();
    }
    const drained = listing.items.length < Math.min(before.items.length, PAGE_ROWS / 2);
    if (flooded || (drained && listing.more)) {
      this.reset();
    } else if (rereads && changes.length > 0) {
      this.#listing = UNREAD;
    }
  }

  #recent(changes: readonly Change[]): ReaderState["recent"] {
    const displayed = new Set(this.state.listing.items.map(({ key }) => key));
    // A filtered poll also reports the removal of keys that never matched.
    const relevant = changes.filter(
      ({ kind, item: { key } }) =>
        matchesSearch(this.query, key) &&
        (kind === "written" || !isFiltered(this.query) || displayed.has(key)),
    );
    const latest = relevant
      .slice(-RECENT_MAX)
      .map(({ kind, item }) => ({ kind, key: item.key, at: Date.now() }));
    return [...latest.reverse(), ...this.state.recent].slice(0, RECENT_MAX);
  }

  #show(update: Partial<ReaderState>): void {
    const { listing, changed, live } = this.state;
    this.state = { ...this.state, ...update };
    if (update.listing && live !== "off") {
      const versions = new Map(listing.items.map(({ key, version }) => [key, version]));
      const items = update.listing.items.filter(
        ({ key, version }) => changed.has(key) || versions.get(key) !== version,
      );
      this.state = { ...this.state, changed: new Set(items.map(({ key }) => key)) };
    }
    this.#render();
  }
}
