// Reads a range as one stream, over several connections if needed.
//
// A stream ends early when its node stops or its connection grows too old. It is then opened again,
// at the next endpoint, from the last key received. Keys are in order, so none is skipped or
// repeated.

import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";

import { ScanRequestSchema, type ScanRequest, type ScanResponse } from "../gen/kvstore/v1/kv_pb.js";
import { Attempts, type CallOptions, type Calls } from "./calls.js";
import { KvError } from "./errors.js";
import { Stream } from "./stream.js";

export class Scan {
  readonly #calls: Calls;
  readonly #signal: AbortSignal | undefined;
  readonly #headers: Readonly<Record<string, string>>;
  /**
   * The deadline of the whole scan. `undefined`: the client's timeout bounds the wait for each
   * item at each endpoint.
   */
  readonly #deadline: number | undefined;
  /** The request for the remaining items. */
  readonly #rest: ScanRequest;
  /** The last key received. */
  #last: string | undefined;
  #stream: Stream<ScanResponse> | undefined;
  /** Unregisters the callback that ends the stream when the client is closed. */
  #forget = (): void => undefined;
  /** The source of the stream. */
  #endpoint: number | string = 0;

  constructor(calls: Calls, request: MessageInitShape<typeof ScanRequestSchema>, options: CallOptions) {
    this.#calls = calls;
    this.#rest = create(ScanRequestSchema, request);
    this.#signal = options.signal;
    this.#headers = options.headers ?? {};
    this.#deadline = options.timeoutMs === undefined ? undefined : calls.deadline(options);
  }

  /** Returns the next item. `undefined`: the range is finished. */
  async next(): Promise<ScanResponse | undefined> {
    for (let tried = 1; ; tried++) {
      try {
        return await this.#nextWithinTimeout();
      } catch (error) {
        // The node may be frozen or only slow, so each other endpoint also gets the whole timeout.
        const timedOut = error instanceof KvError && error.kind === "deadline-exceeded";
        if (!timedOut || this.#deadline !== undefined || tried === this.#calls.endpoints) {
          throw error;
        }
      }
    }
  }

  async #nextWithinTimeout(): Promise<ScanResponse | undefined> {
    if (this.#last !== undefined && this.#rest.limit === 0n) {
      return undefined;
    }
    this.#calls.check(this.#signal); // Many entries may already be buffered.
    const attempts = new Attempts(this.#calls, false, this.#signal, this.#deadline ?? this.#calls.deadline({}));
    for (;;) {
      const stream = (this.#stream ??= this.#open(attempts));
      try {
        if (this.#deadline !== undefined && this.#calls.clock.now() >= this.#deadline) {
          throw new ConnectError("the scan timed out", Code.DeadlineExceeded);
        }
        const { done, value } = await stream.next(attempts.leftMs());
        if (done) {
          return undefined;
        }
        if (value.key !== this.#last) {
          this.#advance(value.key);
          return value;
        }
      } catch (thrown) {
        await this.close();
        await attempts.failed(this.#endpoint, thrown);
      }
    }
  }

  #open(attempts: Attempts): Stream<ScanResponse> {
    const { endpoint, stub } = attempts.next();
    this.#endpoint = endpoint;
    const request = this.#request();
    // Send the server only the deadline of the whole scan, because a per-entry timeout would end a long but healthy
    // scan.
    const whole = this.#deadline === undefined ? {} : { timeoutMs: attempts.leftMs() };
    const stream = new Stream(this.#signal, (signal) => stub.scan(request, { signal, headers: this.#headers, ...whole }));
    this.#forget = this.#calls.onClose(() => void stream.close());
    return stream;
  }

  /**
   * Returns the request for the remaining keys. An ascending scan restarts at the last key and skips it, because that
   * key's successor may exceed the maximum key length.
   */
  #request(): ScanRequest {
    const { limit, reverse } = this.#rest;
    const again = this.#last !== undefined && limit !== undefined && !reverse;
    return again ? { ...this.#rest, limit: limit + 1n } : this.#rest;
  }

  #advance(key: string): void {
    const rest = this.#rest;
    this.#last = key;
    rest[rest.reverse ? "endKey" : "startKey"] = key;
    if (rest.limit !== undefined) {
      rest.limit -= 1n;
    }
  }

  /** Cancels the stream, in any state. */
  async close(): Promise<void> {
    this.#forget();
    await this.#stream?.close();
    this.#stream = undefined;
  }
}
