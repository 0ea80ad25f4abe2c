// A paginated background read that runs only while a component displays its result.

import { useEffect, useState } from "preact/hooks";

import { errorOf, type KvError, passes } from "../api.js";
import { RETRY_MS, sleep } from "./source.js";

/** Runs requests one at a time, because a browser has only six HTTP/1.1 connections per host. */
export class Queue {
  #tail: Promise<unknown> = Promise.resolve();

  run<T>(request: () => Promise<T>, signal: AbortSignal): Promise<T> {
    const result = this.#tail.then(() => {
      signal.throwIfAborted();
      return request();
    });
    this.#tail = result.catch(() => undefined);
    return result;
  }
}

export interface Progress<T> {
  readonly value: T;
  /** The next page token. Empty once the read is complete. */
  readonly token: string;
  /** Pauses the read, whatever budget is left. */
  readonly enough?: boolean;
}

type Step<T> = (last: Progress<T> | undefined, signal: AbortSignal) => Promise<Progress<T>>;

export class PagedRead<T> {
  /** The latest result. It stays visible during a refresh. */
  shown: Progress<T> | undefined;
  failure: KvError | undefined;
  /** The number of requests since the last refresh. */
  requests = 0;
  #progress: Progress<T> | undefined;
  /** The number of requests left before the read pauses. */
  #budget: number;
  #stop = new AbortController();
  readonly #listeners = new Set<() => void>();

  constructor(
    private readonly queue: Queue,
    private readonly initialBudget: number,
    private readonly step: Step<T>,
  ) {
    this.#budget = initialBudget;
  }

  get busy(): boolean {
    return this.#budget > 0 && this.#progress?.token !== "";
  }

  get displayed(): boolean {
    return this.#listeners.size > 0;
  }

  subscribe(listener: () => void): () => void {
    if (this.#listeners.add(listener).size === 1) {
      void this.#run();
    }
    listener();
    return () => {
      this.#listeners.delete(listener);
      if (!this.displayed) {
        this.#stop.abort();
      }
    };
  }

  /** Allows this many more requests. Zero stops the read. */
  allow(budget = this.initialBudget): void {
    this.#budget = budget;
    void this.#run();
  }

  refresh(): void {
    this.#progress = undefined;
    this.requests = 0;
    this.allow();
  }

  #notify(): void {
    for (const listener of this.#listeners) {
      listener();
    }
  }

  async #run(): Promise<void> {
    this.#stop.abort();
    this.#stop = new AbortController();
    const { signal } = this.#stop;
    this.#notify();
    while (this.displayed && this.busy && !signal.aborted) {
      try {
        const next = await this.queue.run(() => this.step(this.#progress, signal), signal);
        signal.throwIfAborted();
        this.#progress = next;
        this.#budget = next.enough ? 0 : this.#budget - 1;
        this.requests++;
        this.shown = next;
        this.failure = undefined;
        this.#notify();
      } catch (thrown) {
        if (!signal.aborted) {
          this.failure = errorOf(thrown);
          this.#budget = passes(this.failure) ? this.#budget : 0;
          this.#notify();
          await sleep(2 * RETRY_MS);
        }
      }
    }
  }
}

/** Runs the read, and re-renders as it progresses. */
export function useRead<T>(read: PagedRead<T> | undefined): PagedRead<T> | undefined {
  const [, render] = useState({});
  useEffect(() => read?.subscribe(() => render({})), [read]);
  return read;
}
