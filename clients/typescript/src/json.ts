// Encodes a value as JSON, or reports the part that JSON cannot represent. `JSON.stringify` would silently write `null`
// or omit that part.

import { invalid } from "./errors.js";
import { typeName } from "./options.js";

/** A part of a value that JSON cannot express. */
interface Fault {
  /** The path from the root value to this part. */
  readonly path: string;
  readonly what: string;
  /** True if `JSON.stringify` throws a TypeError for this part, in which case `jsonText` does too. */
  readonly thrown?: boolean;
  /** True for an object whose content the caller can extract. */
  readonly convertible?: boolean;
}

const UNDEFINED: Fault = { path: "", what: "undefined" };

/**
 * Encodes a value like `JSON.stringify`, but rejects anything that would be lost. Error messages refer to the value as
 * `name`. A bigint is rejected too, unless `allowsBigints` is set, which writes it as a number.
 */
export function jsonText(value: unknown, name = "value", { allowsBigints = false } = {}): string {
  let text: string | undefined;
  let refused: unknown;
  try {
    text = JSON.stringify(value, allowsBigints ? bigintAsNumber : undefined) as string | undefined;
  } catch (thrown) {
    refused = thrown;
  }
  const fault = faultOf(value, "", { ancestors: [], allowsBigints });
  if (fault !== undefined) {
    const remedy = fault.convertible ? "; convert it to plain data, or give it a toJSON method" : "";
    const message = `${name}${fault.path} is ${fault.what}, which JSON cannot express${remedy}`;
    throw fault.thrown ? new TypeError(message, { cause: refused }) : invalid("INVALID_JSON", message);
  }
  if (text === undefined) {
    throw refused; // Thrown by a caller's toJSON method.
  }
  return text;
}

function bigintAsNumber(_key: string, value: unknown): unknown {
  return typeof value === "bigint" ? JSON.rawJSON(String(value)) : value;
}

/** The state of a search for a fault. */
interface Walk {
  readonly ancestors: object[];
  readonly allowsBigints: boolean;
}

/** Finds the first unencodable part of a value. `key` is the value's property name. */
function faultOf(given: unknown, key: string | number, walk: Walk): Fault | undefined {
  const value = written(given, String(key));
  switch (typeof value) {
    case "string":
    case "boolean":
      return undefined;
    case "number":
      return Number.isFinite(value) ? undefined : { path: "", what: String(value) };
    case "undefined":
      return UNDEFINED;
    case "bigint":
      return walk.allowsBigints ? undefined : { path: "", what: "a bigint", thrown: true };
    case "function":
    case "symbol":
      return { path: "", what: `a ${typeof value}` };
  }
  const object = value as object | null;
  if (object === null) {
    return typeName(given) === "Date" ? { path: "", what: "an invalid date" } : undefined;
  }
  if (walk.ancestors.includes(object)) {
    return { path: "", what: "an object that contains itself", thrown: true };
  }

  const type = typeName(object);
  if (/^(Number|String|Boolean|BigInt)$/.test(type) && typeof object.valueOf() !== "object") {
    return faultOf(object.valueOf(), key, walk);
  }
  if (hidesContent(object, type)) {
    const name = object.constructor?.name || type;
    return { path: "", what: `${/^[AEIO]/.test(name) ? "an" : "a"} ${name}`, convertible: type !== "Promise" };
  }

  walk.ancestors.push(object);
  const fault = Array.isArray(object) ? faultInArray(object, walk) : faultInObject(object as Record<string, unknown>, walk);
  walk.ancestors.pop();
  return fault;
}

/** True if the object's content is not in its enumerable properties, which are all that `JSON.stringify` encodes. */
function hidesContent(object: object, type: string): boolean {
  if (object instanceof Map || object instanceof Set || object instanceof Promise) {
    return true;
  }
  if (object instanceof Error || type === "Error") {
    return !Object.keys(object).includes("message");
  }

  // The elements of a typed array are enumerable.
  if (type.endsWith("Array") || Object.keys(object).length > 0) {
    return false;
  }
  return type !== "Object" || Symbol.iterator in object || hasPrivateFields(object);
}

/**
 * Only the source of a class reveals its private fields, either as `this.#name` or as a helper call that a compiler
 * emits for older targets. An empty instance of any other class loses nothing.
 */
function hasPrivateFields(object: object): boolean {
  for (let type: unknown = object.constructor; typeof type === "function"; type = Object.getPrototypeOf(type)) {
    if (/this\.#|^\s*#\w+\s*[=;]|_classPrivateField|__private[AGS]/m.test(Function.prototype.toString.call(type))) {
      return true;
    }
  }
  return false;
}

function faultInArray(items: readonly unknown[], walk: Walk): Fault | undefined {
  for (let index = 0; index < items.length; index++) {
    const fault = faultOf(items[index], index, walk);
    if (fault !== undefined) {
      return { ...fault, path: `[${index}]${fault.path}` };
    }
  }
  return undefined;
}

/** An undefined property counts as absent, as usual in JavaScript. */
function faultInObject(members: Readonly<Record<string, unknown>>, walk: Walk): Fault | undefined {
  for (const key of Object.keys(members)) {
    const fault = faultOf(members[key], key, walk);
    if (fault !== undefined && fault !== UNDEFINED) {
      const step = /^[\p{L}_$][\p{L}\p{N}_$]*$/u.test(key) ? `.${key}` : `[${JSON.stringify(key)}]`;
      return { ...fault, path: step + fault.path };
    }
  }
  return undefined;
}

/** Returns the value that `JSON.stringify` would encode instead. For example, a Date becomes a string. */
function written(value: unknown, key: string): unknown {
  if ((typeof value === "object" && value !== null) || typeof value === "bigint") {
    const { toJSON } = value as { toJSON?: unknown };
    return typeof toJSON === "function" ? (toJSON.call(value, key) as unknown) : value;
  }
  return value;
}
