// Records how an entry was read, so that an update can keep the parts that the application has not seen.

import { Entry } from "./entry.js";

/** The schema of a typed read. */
export interface Reader {
  /** Encodes the value of an untyped put, merged into the entry that it replaces. */
  encodeUntyped(key: string, value: unknown, previous: Entry): string | Promise<string>;
}

export interface LastRead {
  /** The schema through which an update must merge, or `undefined` if there is nothing to keep. */
  readonly reader: Reader | undefined;
  /** The stored data and the part of it that the schema has returned, if the read has kept them for an update. */
  readonly stripped?: { readonly stored: unknown; readonly base: unknown };
}

/** A typed read whose value has everything that is stored. */
export const COMPLETE: LastRead = Object.freeze({ reader: undefined });

/** A read with `pointer` or `fields`, whose text is not the stored document. */
const PARTIAL: LastRead = Object.freeze({ reader: undefined });

/** A property, unlike a private field, also works through the proxies of reactive frameworks. */
const LAST_READ = Symbol.for("kvstore.entry.lastRead");

/** Returns `undefined` for an entry that no schema has read. */
export function lastRead(entry: Entry | undefined): LastRead | undefined {
  return (entry as { [LAST_READ]?: LastRead } | undefined)?.[LAST_READ];
}

export function rememberRead(entry: Entry, read: LastRead | undefined): void {
  if (lastRead(entry) !== PARTIAL) {
    Reflect.defineProperty(entry, LAST_READ, { value: read, configurable: true });
  }
}

/** Records whether the entry has only a part of its document, and returns the entry. */
export function markPartial(entry: Entry, isPartial: boolean): Entry {
  if (isPartial) {
    rememberRead(entry, PARTIAL);
  }
  return entry;
}

export function copyEntry(entry: Entry): Entry {
  return markPartial(Object.assign(Object.create(Entry.prototype), entry), lastRead(entry) === PARTIAL);
}
