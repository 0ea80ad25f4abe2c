// The three-way merge of an update. See "Updates" in `clients/SPECIFICATION.md`.

import { canonicalText, isEqual, isMembers, member, type Members, setMember } from "./data.js";
import { ExactNumber } from "./numbers.js";

/** An array whose changed elements cannot be merged. */
export class MergeConflict {
  readonly path: (string | number)[] = [];
}

/**
 * Applies the differences between `base` and `next` to `stored`, or returns a `MergeConflict`. `base` is what the
 * application's schema knows of `stored`. All three are JSON data, and the result shares parts with them.
 */
export function merge(stored: unknown, base: unknown, next: unknown): unknown {
  try {
    return mergeValues(stored, base, next);
  } catch (thrown) {
    if (thrown instanceof MergeConflict) {
      return thrown;
    }
    throw thrown;
  }
}

function mergeValues(stored: unknown, base: unknown, next: unknown): unknown {
  if (isMembers(stored) && isMembers(base) && isMembers(next)) {
    return mergeMembers(stored, base, next);
  }
  if (Array.isArray(stored) && Array.isArray(base) && Array.isArray(next) && stored.length === base.length) {
    return mergeElements(stored, base, next);
  }
  return isEqual(base, next) ? stored : next;
}

function mergePart(name: string | number, stored: unknown, base: unknown, next: unknown): unknown {
  try {
    return mergeValues(stored, base, next);
  } catch (thrown) {
    if (thrown instanceof MergeConflict) {
      thrown.path.unshift(name);
    }
    throw thrown;
  }
}

function mergeMembers(stored: Members, base: Members, next: Members): Members {
  const merged = { ...stored };
  for (const name in next) {
    const part = next[name];
    if (part !== stored[name]) {
      setMember(merged, name, Object.hasOwn(stored, name) ? mergePart(name, stored[name], member(base, name), part) : part);
    }
  }

  for (const name in base) {
    if (!Object.hasOwn(next, name)) {
      delete merged[name];
    }
  }
  return merged;
}

function mergeElements(stored: unknown[], base: unknown[], next: unknown[]): unknown[] {
  // Matching the common ends by position needs no hashes, and keeps elements in order that differ only in unknown members.
  let start = 0;
  let baseEnd = base.length;
  let nextEnd = next.length;
  while (start < baseEnd && start < nextEnd && isEqual(base[start], next[start])) {
    start++;
  }
  while (start < baseEnd && start < nextEnd && isEqual(base[baseEnd - 1], next[nextEnd - 1])) {
    baseEnd--;
    nextEnd--;
  }

  /** The index in `stored` of each element of `next`, unless the element is new. */
  const origins = next.map((_, index) => (index < start ? index : index >= nextEnd ? index - nextEnd + baseEnd : undefined));
  const gone = new Set(Array.from({ length: baseEnd - start }, (_, offset) => start + offset));

  // The application may also pass an element as it is stored, for example from `entry.json()`.
  for (const elements of [base, stored]) {
    const candidates = Map.groupBy([...gone].reverse(), (index) => canonicalText(elements[index]));
    for (let index = start; index < nextEnd && gone.size > 0; index++) {
      origins[index] ??= candidates.get(canonicalText(next[index]))?.pop();
      gone.delete(origins[index] ?? -1);
    }
  }

  const lost = origins.includes(undefined) ? gone.values().find((index) => hasHiddenPart(stored[index], base[index])) : undefined;
  if (lost !== undefined) {
    const conflict = new MergeConflict();
    conflict.path.push(lost);
    throw conflict;
  }
  return origins.map((origin, index) => (origin === undefined ? next[index] : mergePart(origin, stored[origin], base[origin], next[index])));
}

/** True if `stored` has a member that `base` lacks, or a number that `base` has rounded. */
function hasHiddenPart(stored: unknown, base: unknown): boolean {
  if (stored instanceof ExactNumber) {
    return String(base) !== stored.text;
  }
  if (typeof stored !== "object" || stored === null) {
    return false;
  }
  return Object.entries(stored).some(([name, part]) => member(base, name) === undefined || hasHiddenPart(part, member(base, name)));
}
