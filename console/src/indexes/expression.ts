// Field expressions, such as `-nocase(name)` in the CLI and `-nocase(/name)` in the API.

import { DOTTED, formatPath, type Path, parsePath, pointerOf } from "../browse/fields.js";

export interface Expression {
  readonly path: Path;
  readonly descending?: boolean;
  /** How strings compare: `nocase` or `time`. By default, they compare by their bytes. */
  readonly collation?: string | undefined;
  readonly each?: boolean;
}

function parseWith(text: string, pathOf: typeof parsePath): Expression | undefined {
  const descending = text.startsWith("-");
  const unsigned = descending ? text.slice(1) : text;
  const [, collation, inner = unsigned] = /^(nocase|time)\((.*)\)$/s.exec(unsigned) ?? [];
  const array = /^each\((.*)\)$/s.exec(inner)?.[1];

  const path = pathOf(array ?? inner);
  return path && { path, descending, collation, each: array !== undefined };
}

/** Parses one expression in the API's syntax. */
export function parseApiExpression(text: string): Expression | undefined {
  return parseWith(text, (pointer) => (pointer === "" ? [] : parsePath(pointer)));
}

/** Parses expressions that are separated by commas, as in the CLI's `--fields`. */
export function parseExpressions(text: string): Expression[] | undefined {
  const item = new RegExp(String.raw`\s*(-?(?:\w+\()*(?:${DOTTED}\)*|/[^,]*?))\s*,`, "guy");
  const list = `${text},`;
  const fields = Array.from(list.matchAll(item), ([, field = ""]) => parseWith(field, parsePath));
  const valid = list.replace(item, "") === "" && fields.every((field) => field !== undefined);
  return valid ? fields : undefined;
}

function wrapped(field: string, { descending, collation, each }: Expression): string {
  const value = each ? `each(${field})` : field;
  return (descending ? "-" : "") + (collation ? `${collation}(${value})` : value);
}

export function apiExpression(expression: Expression): string {
  return wrapped(pointerOf(expression.path), expression);
}

/** Quotes a name that starts with a dash, which would otherwise mean descending order. */
export function cliExpression(expression: Expression): string {
  return wrapped(formatPath(expression.path).replace(/^-[^.]*/, '"$&"'), expression);
}

/** Parses a list of plain fields, without duplicates. Returns `undefined` if the text is invalid. */
export function parsePaths(text: string): Path[] | undefined {
  const expressions = text.trim() === "" ? [] : parseExpressions(text);
  if (
    !expressions ||
    expressions.some((field) => field.descending || field.collation || field.each)
  ) {
    return undefined;
  }
  return [...new Map(expressions.map(({ path }) => [pointerOf(path), path])).values()];
}
