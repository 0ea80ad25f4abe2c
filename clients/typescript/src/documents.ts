// The types and request fields for patches, field tests, projections and folder listings.

import { create } from "@bufbuild/protobuf";

import { FieldTestSchema, type FieldTest as FieldTestMessage } from "../gen/kvstore/v1/kv_pb.js";
import { only, pointerText, valueText, type Members } from "./arguments.js";
import type { Entry } from "./entry.js";
import { invalid } from "./errors.js";
import { operandText } from "./json.js";
import { checkOptions, SCHEMAS } from "./options.js";

/** One operation of a JSON Patch (RFC 6902). `path` and `from` are JSON Pointers. */
export type JsonPatchOperation =
  | { readonly op: "add" | "replace" | "test"; readonly path: string; readonly value: unknown }
  | { readonly op: "move" | "copy"; readonly path: string; readonly from: string }
  | { readonly op: "remove"; readonly path: string };

/** A comparison operator. Only two numbers or two strings have an order. Two RFC 3339 times compare as instants. */
export type Comparison = "==" | "!=" | "<" | "<=" | ">" | ">=";

/**
 * A test of the part of a document at a JSON Pointer, such as `{ pointer: "/age", op: ">=", value: 18 }`. `text` is an
 * already encoded operand. A missing part fails every test except `exists: false`.
 */
export type FieldTest = { readonly pointer: string } & (
  | { readonly exists: boolean }
  | { readonly op: Comparison; readonly value: unknown }
  | { readonly op: Comparison; readonly text: string }
);

export interface QueryOptions {
  /** Selects only the documents that pass all of these tests. */
  filter?: readonly FieldTest[] | undefined;
  /** Replaces each value with an object that maps these JSON Pointers to their parts, such as `{"/name":"Ada"}`. */
  fields?: readonly string[] | undefined;
}

/** The request fields of `QueryOptions`. */
export interface Query {
  filter: FieldTestMessage[];
  fields: string[];
}

const TESTS = { "==": "equal", "!=": "notEqual", "<": "less", "<=": "lessOrEqual", ">": "greater", ">=": "greaterOrEqual" } as const;

export type MembershipOp = "contains" | "containsAny" | "oneOf";

export function isMembershipOp(op: unknown): op is MembershipOp {
  return op === "contains" || op === "containsAny" || op === "oneOf";
}

export function fieldTestMessage(test: unknown, where: string): FieldTestMessage {
  checkOptions(where, test, SCHEMAS.fieldTest);
  const given = test as Members;
  const pointer = pointerText(given["pointer"]);
  const operand = only(given, ["exists", "value", "text"], where);
  if (only(given, ["exists", "op"], where) === "exists") {
    return create(FieldTestSchema, { pointer, test: { case: "exists", value: given["exists"] === true } });
  }
  if (isMembershipOp(given["op"])) {
    throw invalid("INVALID_REQUEST", `${where}: only ranges, scans, counts and queries accept the op "${given["op"]}"`);
  }
  const op = given["op"] as Comparison;
  if (!Object.hasOwn(TESTS, op)) {
    throw invalid("INVALID_REQUEST", `${where}: op is "${op}"; allowed values are ${Object.keys(TESTS).join(", ")}`);
  }
  const value = operand === "text" ? valueText(given["text"]) : operandText(given["value"]);
  return create(FieldTestSchema, { pointer, test: { case: TESTS[op], value } });
}

export function queryOf({ filter, fields }: QueryOptions): Query {
  return {
    filter: Array.from(filter ?? [], (test, index) => fieldTestMessage(test, `filter[${index}]`)),
    fields: Array.from(fields ?? [], pointerText),
  };
}

/** Merges a page's entries and common prefixes in key order. */
export function folderItems(entries: Entry[], prefixes: string[], reverse: boolean): (Entry | string)[] {
  const keyOf = (item: Entry | string): string => (typeof item === "string" ? item : item.key);
  return [...entries, ...prefixes].sort((a, b) => (reverse ? -1 : 1) * compareKeys(keyOf(a), keyOf(b)));
}

/** Compares by code point, which equals the server's order of UTF-8 bytes. `<` would compare UTF-16 code units. */
export function compareKeys(a: string, b: string): number {
  let index = 0;
  while (index < a.length && a[index] === b[index]) {
    index++;
  }
  return (a.codePointAt(index) ?? -1) - (b.codePointAt(index) ?? -1);
}
