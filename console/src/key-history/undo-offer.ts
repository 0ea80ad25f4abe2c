// The last save or delete, while it can be undone.

import { Store } from "../store.js";
import type { RollbackIntent } from "./rollback.js";

export const undoOffer = new Store<{ intent: RollbackIntent; hash: string } | undefined>(undefined);

/** Offers the rollback on the current page, so call it after any navigation. */
export function offerUndo(intent: RollbackIntent): void {
  undoOffer.set({ intent, hash: location.hash });
}

export function withdrawUndo(): void {
  undoOffer.set(undefined);
}
