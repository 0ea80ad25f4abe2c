// Sequenced request ids, which cost a node less than random ones. See "Request ids" in clients/SPECIFICATION.md.

import { time } from "./time.js";

/** A slot that was last taken longer ago is dropped, so that the copies of a process do not share it. */
const SLOT_KEPT_MS = 10_000;
const SLOT_BYTES = 16;

/** A sequence of request ids, which one call uses at a time. */
export class Slot {
  /** The wall-clock time of the latest id. */
  takenAt = 0;
  readonly #prefix = `kvseq.${crypto.getRandomValues(new Uint8Array(SLOT_BYTES)).toHex()}.`;
  #number = 0;

  nextId(): string {
    return this.#prefix + ++this.#number;
  }
}

export class Slots {
  /** True if the latest stream has announced that the cluster accepts sequenced ids. */
  areAccepted = false;
  readonly #free: Slot[] = [];

  /** Returns the slot that was released last, or a new one. Returns `undefined` if the call needs a random id. */
  take(): Slot | undefined {
    if (!this.areAccepted) {
      return undefined;
    }

    const now = time.wall();
    let slot = this.#free.pop();
    while (slot !== undefined && Math.abs(now - slot.takenAt) > SLOT_KEPT_MS) {
      slot = this.#free.pop();
    }

    slot ??= new Slot();
    slot.takenAt = now;
    return slot;
  }

  /** Only a call that has succeeded may release its slot, because the next number invalidates the call's id. */
  release(slot: Slot | undefined): void {
    if (slot !== undefined) {
      this.#free.push(slot);
    }
  }
}
