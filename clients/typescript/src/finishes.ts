// Notifies a worker loop when a transaction finishes one of its jobs.

import type { TxnRequest, TxnResponse } from "../gen/kvstore/v1/kv_pb.js";

/**
 * The listeners by claim, which receive whether the transaction commits. All clients share them, because a handler may
 * commit through another client than its loop's.
 */
export const finishListeners = new Map<string, (committed: Promise<boolean>) => void>();

/** Notifies the listeners of the claims that a transaction in flight finishes. */
export function announceFinishes({ operations }: TxnRequest, response: Promise<TxnResponse>): void {
  for (const { kind } of operations) {
    if (kind.case === "finish") {
      finishListeners.get(kind.value.claim)?.(response.then(({ succeeded }) => succeeded, () => false));
    }
  }
}
