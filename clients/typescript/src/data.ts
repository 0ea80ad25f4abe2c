// Helpers for JSON data: a tree of plain objects, arrays and primitives, in which each long number is an `ExactNumber`.

import { ExactNumber, type NumberForm } from "./numbers.js";

export type Members = Record<string, unknown>;

export type Path = readonly (string | number)[];

/** True for a plain object, and false for an array or an instance of a class. */
export function isMembers(value: unknown): value is Members {
  if (typeof value !== "object" || value === null) {
    return false;
  }
  if (value.constructor === Object) {
    return true; // This test is much faster than the next, which also covers a member named `constructor`.
  }
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === Object.prototype || prototype === null;
}

/** Returns an own member or an element, and `undefined` if `parent` has none. */
export function member(parent: unknown, name: string | number): unknown {
  return typeof parent === "object" && parent !== null && Object.hasOwn(parent, name) ? (parent as Members)[name] : undefined;
}

export function partAt(root: unknown, path: Path): unknown {
  return path.reduce(member, root);
}

/** Sets a member, even one named `__proto__`, for which an assignment would change the prototype. */
export function setMember(parent: Members, name: string, value: unknown): void {
  if (name === "__proto__") {
    Object.defineProperty(parent, name, { value, writable: true, enumerable: true, configurable: true });
  } else {
    parent[name] = value;
  }
}

export function pointerTo(path: Path): string {
  return path.map((name) => `/${String(name).replaceAll("~", "~0").replaceAll("/", "~1")}`).join("");
}

/** Returns a deep copy, with each long number in the given form. */
export function copyOf(data: unknown, form: NumberForm): unknown {
  if (typeof data !== "object" || data === null) {
    return data;
  }
  if (Array.isArray(data)) {
    return data.map((element) => copyOf(element, form));
  }
  if (data instanceof ExactNumber) {
    return form(data);
  }

  const copy: Members = { ...data };
  for (const name in copy) {
    const part = copy[name];
    if (typeof part === "object" && part !== null) {
      copy[name] = copyOf(part, form);
    }
  }
  return copy;
}

/** Compares two trees, regardless of the order of their members. */
export function isEqual(a: unknown, b: unknown): boolean {
  if (a === b || typeof a !== "object" || typeof b !== "object" || a === null || b === null) {
    return a === b;
  }
  if (Array.isArray(a) || Array.isArray(b)) {
    return Array.isArray(a) && Array.isArray(b) && a.length === b.length && a.every((element, index) => isEqual(element, b[index]));
  }
  if (a instanceof ExactNumber || b instanceof ExactNumber) {
    return a instanceof ExactNumber && b instanceof ExactNumber && a.text === b.text;
  }

  let count = 0;
  for (const name in a) {
    const part = (a as Members)[name];
    if (part !== (b as Members)[name] && !isEqual(part, member(b, name))) {
      return false;
    }
    count++;
  }
  return count === Object.keys(b).length;
}

/** Returns a hash key that is the same for equal trees. */
export function canonicalText(data: unknown): string {
  if (Array.isArray(data)) {
    return `[${data.map(canonicalText).join()}]`;
  }
  if (!isMembers(data)) {
    return JSON.stringify(data);
  }

  const names = Object.keys(data).sort();
  return `{${names.map((name) => `${JSON.stringify(name)}:${canonicalText(data[name])}`).join()}}`;
}
