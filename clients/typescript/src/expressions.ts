// Builds the field expressions of indexes and orderings.

import { pointerText } from "./arguments.js";

/**
 * Orders a field of an index or of `sort` from its greatest value to its least. `field` is a JSON Pointer or, in an index,
 * a result of `nocase` or `time`.
 */
export function descending(field: string): string {
  return `-${pointerText(field)}`;
}

/** Indexes case-folded strings, for queries with `ignoreCase`. `field` is a JSON Pointer or a result of `each`. */
export function nocase(field: string): string {
  return `nocase(${pointerText(field)})`;
}

/**
 * Indexes RFC 3339 strings as instants, for queries with `asTime`. `field` is a JSON Pointer or a result of `each`.
 */
export function time(field: string): string {
  return `time(${pointerText(field)})`;
}

/**
 * Indexes each element of the array at a JSON Pointer, for `contains` tests. An index can have one such field, which cannot
 * be descending.
 */
export function each(pointer: string): string {
  return `each(${pointerText(pointer)})`;
}
