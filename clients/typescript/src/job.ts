// A claimed job, and the error with which a handler gives it up.

import type { Job as JobMessage } from "../gen/kvstore/v1/kv_pb.js";
import { parseNumbers, untypedForm } from "./numbers.js";

/** A claimed job, or its `claim`. */
export type Claim = string | { readonly claim: string };

/** One delivery of a job. */
export class Job {
  readonly queue: string;
  /** Identifies the job in all of its deliveries, so it suits as an idempotency key for other systems. */
  readonly id: string;
  /** The job's JSON text. */
  readonly text: string;
  /** Identifies this delivery, in order to finish, renew or fail it. */
  readonly claim: string;
  /** The number of this delivery, from 1. */
  readonly deliveries: number;
  /** The number of the last delivery. */
  readonly maxDeliveries: number;
  /** When the job was enqueued. */
  readonly time: Date;
  /** The error with which the job last failed, if any. */
  readonly lastError: string | undefined;

  /** @internal */
  constructor(queue: string, { id, value, claim, deliveries, maxDeliveries, timeMs, lastError }: JobMessage) {
    this.queue = queue;
    this.id = id;
    this.text = value;
    this.claim = claim;
    this.deliveries = deliveries;
    this.maxDeliveries = maxDeliveries;
    this.time = new Date(Number(timeMs));
    this.lastError = lastError || undefined;
  }

  /** Parses the job, and keeps every number, as `Entry.json` does. */
  json<T = unknown>(): T {
    return parseNumbers(this.text, untypedForm) as T;
  }
}

/** A handler of `work` throws this error to make its job a dead letter, even if the job has deliveries left. */
export class PermanentError extends Error {
  override readonly name: string = "PermanentError";
}
