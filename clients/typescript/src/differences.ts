// Compares JSON data with a schema's output, and two outputs with each other.

import { isMembers, member, type Members, type Path } from "./data.js";
import { ExactNumber, isInteger, survives } from "./numbers.js";

/** A member of an object in JSON data. The member may be absent. */
export interface Slot {
  readonly parent: Members;
  readonly name: string;
  readonly path: Path;
}

/** How a schema's output differs from the data that it has validated. */
export class Differences {
  /** True if the output lacks a member, which the schema has either stripped or transformed. */
  drops = false;
  /** True if an object or an array has become something else, such as a class instance or a shorter array. */
  reshapes = false;
  /** True if a primitive has become something else, such as a Date or a rounded number. */
  converts = false;
  /** The members that only the output has: defaults, and the results of transforms. */
  readonly additions: Slot[] = [];
  readonly #path: (string | number)[] = [];

  constructor(data: unknown, output: unknown) {
    this.#compare(data, output);
  }

  /** True if writing the output back could lose something. */
  get isLossy(): boolean {
    return this.drops || this.reshapes || this.converts;
  }

  /** True if the output equals the data, apart from members that it lacks. */
  get isSubset(): boolean {
    return !this.reshapes && !this.converts && this.additions.length === 0;
  }

  #compare(data: unknown, output: unknown): void {
    if (typeof data !== "object" || data === null) {
      this.converts ||= data !== output;
    } else if (Array.isArray(data)) {
      this.#compareElements(data, output);
    } else if (data instanceof ExactNumber) {
      this.converts ||= typeof output === "string" || String(output) !== data.text;
    } else {
      this.#compareMembers(data as Members, output);
    }
  }

  #compareElements(data: unknown[], output: unknown): void {
    if (!Array.isArray(output) || output.length !== data.length) {
      this.reshapes = true;
      return;
    }

    for (let index = 0; index < data.length; index++) {
      this.#comparePart(index, data[index], output[index]);
    }
  }

  #compareMembers(data: Members, output: unknown): void {
    if (!isMembers(output)) {
      this.reshapes = true;
      return;
    }

    let unmatched = 0;
    for (const _ in output) {
      unmatched++;
    }

    for (const name in data) {
      const part = data[name];
      if (part === output[name]) {
        unmatched--;
      } else if (member(output, name) === undefined) {
        this.drops = true;
      } else {
        unmatched--;
        this.#comparePart(name, part, output[name]);
      }
    }

    if (unmatched > 0) {
      for (const name of Object.keys(output).filter((each) => output[each] !== undefined && !Object.hasOwn(data, each))) {
        this.additions.push({ parent: data, name, path: [...this.#path, name] });
      }
    }
  }

  #comparePart(name: string | number, data: unknown, output: unknown): void {
    this.#path.push(name);
    this.#compare(data, output);
    this.#path.pop();
  }
}

/** Yields each part that is neither an array nor a plain object, with its path. */
export function* leaves(value: unknown, path: Path = []): Generator<[unknown, Path]> {
  if (!Array.isArray(value) && !isMembers(value)) {
    yield [value, path];
    return;
  }

  for (const [name, part] of Object.entries(value)) {
    yield* leaves(part, [...path, name]);
  }
}

/**
 * Finds a long number whose rounded value is anywhere in the output, because a schema may move members. Unless
 * `isStrict`, a decimal may become its nearest double.
 */
export function changedNumber(data: unknown, output: unknown, isStrict: boolean): Path | undefined {
  const results = new Set(Array.from(leaves(output), ([result]) => result));
  const numbers = [...leaves(data)].filter((leaf): leaf is [ExactNumber, Path] => leaf[0] instanceof ExactNumber);
  const integers = new Set(numbers.map(([{ text }]) => isInteger(text) && BigInt(text)));

  const isChanged = ({ text }: ExactNumber): boolean => {
    const rounded = Number(text);
    const isRoundedBigint = isInteger(text) && Number.isFinite(rounded) && results.has(BigInt(rounded)) && !integers.has(BigInt(rounded));
    return isRoundedBigint || (results.has(rounded) && !survives(text) && (isStrict || isInteger(text)));
  };
  return numbers.find(([number]) => isChanged(number))?.[1];
}

/** Finds a part in which two outputs of one schema differ. An undefined member counts as absent. */
export function difference(a: unknown, b: unknown): Path | undefined {
  const left = comparable(a);
  const right = comparable(b);
  if (Array.isArray(left) && Array.isArray(right)) {
    return differenceInElements(left, right);
  }
  if (isMembers(left) && isMembers(right)) {
    return differenceInMembers(left, right);
  }
  return left === right || Object.is(left, right) || (typeof left === "function" && typeof right === "function") ? undefined : [];
}

function differenceInElements(left: readonly unknown[], right: readonly unknown[]): Path | undefined {
  for (let index = 0; index < Math.max(left.length, right.length); index++) {
    const path = difference(left[index], right[index]);
    if (path) {
      return [index, ...path];
    }
  }
  return undefined;
}

function differenceInMembers(left: Members, right: Members): Path | undefined {
  for (const name in left) {
    const path = left[name] === right[name] ? undefined : difference(left[name], member(right, name));
    if (path) {
      return [name, ...path];
    }
  }

  for (const name in right) {
    if (right[name] !== left[name] && member(left, name) === undefined && right[name] !== undefined) {
      return [name];
    }
  }
  return undefined;
}

/** Returns the content of a class instance, such as a Date or a Set, as plain data. */
function comparable(value: unknown): unknown {
  if (typeof value !== "object" || value === null || Array.isArray(value) || isMembers(value)) {
    return value;
  }
  if ("toJSON" in value && typeof value.toJSON === "function") {
    return [value.toJSON()];
  }
  return Symbol.iterator in value ? [...(value as Iterable<unknown>)] : { ...value };
}
