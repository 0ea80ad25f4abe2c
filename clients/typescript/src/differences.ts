// Compares a stored document with a schema's output. Each function returns the path of the first difference.

import { LongNumber } from "./numbers.js";

export type Path = readonly string[];

type Members = Record<string, unknown>;

function isPlain(value: unknown): value is Members {
  const prototype: unknown = typeof value === "object" && value !== null && Object.getPrototypeOf(value);
  return prototype === Object.prototype || prototype === null;
}

/** True if both values are arrays, or both are plain objects. */
function areAlike(a: unknown, b: unknown): a is Members {
  return Array.isArray(a) ? Array.isArray(b) : isPlain(a) && isPlain(b);
}

function member(container: unknown, name: string): unknown {
  return Object.hasOwn(container as Members, name) ? (container as Members)[name] : undefined;
}

/** Yields each part that is neither an array nor a plain object, with its path. */
function* leaves(value: unknown, path: Path = []): Generator<[unknown, Path]> {
  if (!Array.isArray(value) && !isPlain(value)) {
    yield [value, path];
    return;
  }

  for (const [name, part] of Object.entries(value)) {
    yield* leaves(part, [...path, name]);
  }
}

/**
 * Finds a `LongNumber` whose rounded value is anywhere in the output, because a schema may move members. Unless
 * `isStrict`, a decimal may become its nearest double.
 */
export function changedNumber(stored: unknown, output: unknown, isStrict: boolean): Path | undefined {
  const results = new Set(Array.from(leaves(output), ([result]) => result));
  const numbers = [...leaves(stored)].filter((leaf): leaf is [LongNumber, Path] => leaf[0] instanceof LongNumber);
  const integers = new Set(numbers.map(([number]) => number.isInteger && BigInt(number.text)));

  const isChanged = (number: LongNumber): boolean => {
    const rounded = Number(number.text);
    const isRoundedBigint = number.isInteger && Number.isFinite(rounded) && results.has(BigInt(rounded)) && !integers.has(BigInt(rounded));
    return isRoundedBigint || (results.has(rounded) && !number.survives && (isStrict || !number.mayBeDouble));
  };
  return numbers.find(([number]) => isChanged(number))?.[1];
}

/** Finds a member that the output lacks, unless it is null. */
export function droppedMember(stored: unknown, output: unknown): Path | undefined {
  if (!areAlike(stored, output)) {
    return output === undefined && stored !== null ? [] : undefined;
  }

  for (const [name, part] of Object.entries(stored)) {
    const path = droppedMember(part, member(output, name));
    if (path) {
      return [name, ...path];
    }
  }
  return undefined;
}

/** Returns `stored` with the members that only `output` has. */
export function withDefaults(stored: unknown, output: unknown): unknown {
  if (!areAlike(stored, output)) {
    return stored === undefined ? output : stored;
  }
  if (Array.isArray(stored)) {
    return stored.map((item, index) => withDefaults(item, member(output, String(index))));
  }

  const names = new Set([...Object.keys(stored), ...Object.keys(output as Members)]);
  return Object.fromEntries([...names].map((name) => [name, withDefaults(member(stored, name), member(output, name))]));
}

/** Finds a part in which two outputs of one schema differ. An undefined member counts as absent. */
export function difference(a: unknown, b: unknown): Path | undefined {
  const [left, right] = [comparable(a), comparable(b)];
  if (!areAlike(left, right)) {
    return left === right || Object.is(left, right) ? undefined : [];
  }

  for (const name of new Set([...Object.keys(left), ...Object.keys(right as Members)])) {
    const path = difference(member(left, name), member(right, name));
    if (path) {
      return [name, ...path];
    }
  }
  return undefined;
}

/** Returns the content of a class instance, such as a Date or a Set, as plain data. */
function comparable(value: unknown): unknown {
  if (typeof value !== "object" || value === null || Array.isArray(value) || isPlain(value)) {
    return value;
  }
  if ("toJSON" in value && typeof value.toJSON === "function") {
    return [value.constructor, value.toJSON()];
  }
  return [value.constructor, Symbol.iterator in value ? [...(value as Iterable<unknown>)] : { ...value }];
}
