// Detects a frozen node while the call still has time for another endpoint.

import { Code, ConnectError } from "@connectrpc/connect";

const LIMIT_MAX_MS = 10_000;

export class StallDetector {
  /** The number of stalled attempts since the last response. */
  #stalls = 0;

  constructor(
    private readonly endpoints: number,
    private readonly timeoutMs: number,
  ) {}

  /**
   * How long an attempt may wait for a response: half of the call's timeout, at most 10 s. The limit doubles once every
   * endpoint has stalled, because the link may only be slow. With a single endpoint, there is no limit.
   */
  get limitMs(): number {
    const rounds = Math.floor(this.#stalls / this.endpoints);
    return this.endpoints === 1 ? Infinity : Math.ceil(Math.min(this.timeoutMs / 2, LIMIT_MAX_MS)) * 2 ** rounds;
  }

  /** Records that an attempt has reached the limit, and returns a retryable error. */
  stalled(): ConnectError {
    const error = new ConnectError(`the node did not respond within ${this.limitMs} ms`, Code.Unavailable);
    this.#stalls++;
    return error;
  }

  responded(): void {
    this.#stalls = 0;
  }
}
