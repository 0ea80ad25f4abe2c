// Field tests, written as in the CLI's `--where`. Operands stay JSON text, so digits never change.

import { create } from "@bufbuild/protobuf";

import {
  type FieldTest,
  FieldTestSchema,
  type MembershipTest,
  MembershipTestSchema,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { DOTTED, formatPath, isJson, type Path, parsePath, pointerOf, unquoted } from "./fields.js";

const COMPARISONS = {
  "=": "equal",
  "!=": "notEqual",
  "<": "less",
  "<=": "lessOrEqual",
  ">": "greater",
  ">=": "greaterOrEqual",
} as const;

export const MEMBERSHIPS = {
  contains: "contains",
  "contains-any": "containsAny",
  in: "oneOf",
} as const;

export type Operator = keyof typeof COMPARISONS | keyof typeof MEMBERSHIPS | "exists" | "!exists";

export interface Test {
  readonly path: Path;
  readonly operator: Operator;
  /** JSON text. Empty if the operator is unary. */
  readonly operand: string;
}

export function isUnary(operator: Operator): operator is "exists" | "!exists" {
  return operator.endsWith("exists");
}

export function isMembership(operator: Operator): operator is keyof typeof MEMBERSHIPS {
  return operator in MEMBERSHIPS;
}

/** True if the operand is a JSON array of alternatives. */
export function takesList(operator: Operator): boolean {
  return operator === "in" || operator === "contains-any";
}

/** True if the operator tests the elements of an array. */
export function testsElements(operator: Operator | undefined): boolean {
  return operator === "contains" || operator === "contains-any";
}

const MEMBERSHIP = new RegExp(
  String.raw`^(${DOTTED}|/[^\s=!<>]*)\s+(contains-any|contains|in)(?:\s+|(?=["[]))(.+)$`,
  "su",
);
const COMPARISON = new RegExp(String.raw`^(${DOTTED}|/[^=!<>]*)\s*([=!<>]=|[=<>])\s*(.+)$`, "su");

/** Rewrites a number such as `.5` or `5.` as JSON, and returns any other text unchanged. */
function normalizeNumber(text: string): string {
  const [, sign = "", fraction, whole] =
    /^(?:\+|(-))?(?:(\.\d+(?:e[-+]?\d+)?)|0*(\d+)\.)$/i.exec(text) ?? [];
  const digits = fraction ? `0${fraction}` : whole;
  return digits ? sign + digits : text;
}

export function isArray(text: string): boolean {
  return text.startsWith("[") && isJson(text);
}

/** Converts a list of words, such as `gift,rush`, to a JSON array. A JSON array stays unchanged. */
export function parseList(text: string): string | undefined {
  if (isArray(text)) {
    return text;
  }

  const items = text.split(",").map((item) => normalizeNumber(item.trim()));
  const values = items.map((item) => (isJson(item) ? item : JSON.stringify(item)));
  const valid = items.every((item) => isJson(item) || /^[\p{L}\p{M}\p{N}_@.:/+-]+$/u.test(item));
  return valid ? `[${values.join(",")}]` : undefined;
}

/** Parses a test such as `age>=18`, `!exists(email)`, `tags contains "x"` or `n in [1,2]`. */
export function parseTest(text: string): Test | undefined {
  // A comparison takes precedence, because its JSON Pointer may contain spaces, as in `/a in b=1`.
  return parseWith(COMPARISON, text) ?? parseWith(MEMBERSHIP, text);
}

function parseWith(binaryPattern: RegExp, text: string): Test | undefined {
  const [, unary, inner] = /^(!?exists)\((.+)\)$/s.exec(text) ?? [];
  const [, field, binary, input = ""] = binaryPattern.exec(text) ?? [];
  const value = normalizeNumber(input);
  const path = parsePath((inner ?? field ?? "").trim());
  const operator = (unary ?? (binary === "==" ? "=" : binary)) as Operator;
  if (takesList(operator)) {
    // A single word after `in` is more likely a field, as in `"x" in tags`.
    const ambiguous = operator === "in" && !/[[,]/.test(value);
    const operand = parseList(value);
    return path && operand && !ambiguous ? { path, operator, operand } : undefined;
  }
  if (unary || isJson(value)) {
    return path && { path, operator, operand: value };
  }
  const isWord = /^[^\s"'=!<>[\]{}]+$/.test(value);
  return path && isWord ? { path, operator, operand: JSON.stringify(value) } : undefined;
}

export function formatTest({ path, operator, operand }: Test): string {
  const field = formatPath(path);
  if (isUnary(operator)) {
    return `${operator}(${field})`;
  }
  return [field, operator, operand].join(isMembership(operator) ? " " : "");
}

/** Converts tests to the two lists of a request. */
export function requestTests(tests: readonly Test[]) {
  const filter: FieldTest[] = [];
  const membership: MembershipTest[] = [];
  for (const { path, operator, operand } of tests) {
    const pointer = pointerOf(path);
    if (isMembership(operator)) {
      const test = { case: MEMBERSHIPS[operator], value: operand };
      membership.push(create(MembershipTestSchema, { pointer, test }));
    } else {
      const test: FieldTest["test"] = isUnary(operator)
        ? { case: "exists", value: operator === "exists" }
        : { case: COMPARISONS[operator], value: operand };
      filter.push(create(FieldTestSchema, { pointer, test }));
    }
  }
  return { filter, membership };
}

export type ValueType = "string" | "number" | "json";

/** Returns the type of valid JSON text. */
export function typeOf(json: string): ValueType {
  return json.startsWith('"') ? "string" : /^[-\d]/.test(json) ? "number" : "json";
}

/** Infers the type of typed input. `10115` is a string if the field's samples are all strings. */
export function inferType(input: string, samples: Iterable<string> = []): ValueType {
  const types = new Set(Array.from(samples, typeOf));
  const onlyStrings = types.size === 1 && types.has("string") && input !== "null";
  const text = normalizeNumber(input.trim());
  return onlyStrings || !isJson(text) ? "string" : typeOf(text);
}

/** Converts typed input to JSON text, unless it is not of that type. Strings need no quotes. */
export function operandOf(input: string, type: ValueType): string | undefined {
  const text = type === "string" ? input.trim() : normalizeNumber(input.trim());
  if (isJson(text) && (type === "json" || typeOf(text) === type)) {
    return text;
  }
  return type === "string" ? JSON.stringify(text) : undefined;
}

/** Returns the same test with `"42"` for `42` or `"true"` for `true`, or the reverse. */
export function withOtherType(test: Test): Test | undefined {
  const type = typeOf(test.operand);
  const text = unquoted(test.operand);
  const isLiteral = ["=", "contains"].includes(test.operator) && /^(true|false|null)$/.test(text);
  if (type === "json" && !isLiteral) {
    return undefined;
  }

  const unquotedType = isLiteral ? "json" : "number";
  const operand = operandOf(text, type === "string" ? unquotedType : "string");
  return operand === undefined ? undefined : { ...test, operand };
}
