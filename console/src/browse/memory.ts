// What the data browser keeps while another page is open, so that returning restores the view.

import type { Session } from "../session.js";
import type { Params } from "./params.js";
import type { Reader } from "./reader.js";

interface Memory {
  readonly session?: Session;
  /** The folders that are open in the tree. */
  readonly expanded: Set<string>;
  table?: { id: string; reader: Reader };
  /** Whether the cluster supports filters, delimiters and counts. */
  queries?: boolean;
  /** The document that was opened from the table. */
  opened?: { key: string; params: Params; scroll: number } | undefined;
}

export let memory: Memory = { expanded: new Set() };

/** Discards what another user has seen. */
export function bindMemory(session: Session): void {
  if (memory.session !== session) {
    memory = { session, expanded: new Set() };
  }
}
