// A cancellable server stream with a timeout for each read.

import { onAbort } from "./signals.js";
import { time } from "./time.js";

export class Stream<T> {
  readonly #stop = new AbortController();
  readonly #signal: AbortSignal | undefined;
  readonly #forgetSignal: () => void;
  readonly #items: AsyncIterator<T>;

  /** `open` receives the signal that cancels the stream. `signal` is the caller's own signal. */
  constructor(signal: AbortSignal | undefined, open: (signal: AbortSignal) => AsyncIterable<T>) {
    this.#signal = signal;
    this.#items = open(this.#stop.signal)[Symbol.asyncIterator]();
    this.#forgetSignal = onAbort(signal, this.#abort);
    if (signal?.aborted) {
      this.#abort();
    }
  }

  /** Returns the next item, or throws the result of `timedOut` if none arrives within `waitMs`. */
  async next(waitMs: number, timedOut: () => Error): Promise<IteratorResult<T>> {
    const late = (): void => this.#stop.abort(timedOut());
    const timer = time.setTimeout(late, waitMs);
    try {
      return await this.#items.next();
    } finally {
      time.clearTimeout(timer);
    }
  }

  /** Cancels the stream, in any state. */
  async close(): Promise<void> {
    this.#forgetSignal();
    this.#stop.abort();
    // Connect notices the cancellation only on the next read, and keeps its deadline timer running until then.
    await this.#items.next().catch(() => undefined);
  }

  readonly #abort = (): void => this.#stop.abort(this.#signal?.reason);
}
