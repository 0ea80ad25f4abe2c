// What the data browser keeps while another page is open, so that returning restores the view.

import type { Session } from "../session.js";
import type { Params } from "./params.js";
import type { Reader } from "./reader.js";

const PREDECESSORS_MAX = 1_000;

interface Memory {
  readonly session?: Session;
  /** The folders that are open in the tree. */
  readonly expanded: Set<string>;
  table?: { id: string; reader: Reader };
  /** The token of the page before each sorted page, because page tokens only lead forward. */
  readonly predecessors: Map<string, string>;
  /** The document that was opened from the table. */
  opened?: { key: string; params: Params; scroll: number } | undefined;
}

export let memory: Memory = { expanded: new Set(), predecessors: new Map() };

/** Records the page before a sorted page, and forgets the oldest record if there are too many. */
export function rememberPredecessor(token: string, predecessor: string): void {
  const { predecessors } = memory;
  const [oldest = ""] = predecessors.keys();
  if (predecessors.set(token, predecessor).size > PREDECESSORS_MAX) {
    predecessors.delete(oldest);
  }
}

/** Discards what another user has seen. */
export function bindMemory(session: Session): void {
  if (memory.session !== session) {
    memory = { session, expanded: new Set(), predecessors: new Map() };
  }
}
