// Encodes a value as JSON, or reports the part that JSON cannot represent. `JSON.stringify` would silently write `null`
// or omit that part.

import type { Members } from "./data.js";
import { invalid } from "./errors.js";
import { numberOf, parseNumbers } from "./numbers.js";
import { typeName } from "./options.js";

/** A part of a value that JSON cannot express. */
class Fault {
  /** The path from the root value to this part. It grows while the fault propagates. */
  path = "";

  constructor(
    readonly what: string,
    readonly remedy = "",
  ) {}
}

const CYCLE = "an object that contains itself";

/** Encodes a value like `JSON.stringify`, but writes a bigint as a number, and rejects anything that would be lost. */
export function jsonText(value: unknown, name = "value"): string {
  return JSON.stringify(new Conversion().run(value, name));
}

/** Encodes the operand of a test. A zoned time becomes an instant, because its JSON has a zone name, which RFC 3339 lacks. */
export function operandText(operand: unknown): string {
  const comparable = (value: unknown): unknown => (typeName(value) === "Temporal.ZonedDateTime" ? (value as { toInstant(): unknown }).toInstant() : value);
  return jsonText(Array.isArray(operand) ? operand.map(comparable) : comparable(operand));
}

/** Converts a value to the JSON data that parsing its text would return. */
export class Conversion {
  /** True if a `toJSON` method has replaced a part. */
  usedToJson = false;
  readonly #ancestors: object[] = [];

  /** Error messages refer to the value as `name`. A cycle throws a TypeError, as in `JSON.stringify`. */
  run(value: unknown, name: string): unknown {
    try {
      return this.#required(value, "");
    } catch (thrown) {
      if (!(thrown instanceof Fault)) {
        throw thrown;
      }
      const message = `${name}${thrown.path} is ${thrown.what}, which JSON cannot express${thrown.remedy}`;
      throw thrown.what === CYCLE ? new TypeError(message) : invalid("INVALID_JSON", message);
    }
  }

  #required(value: unknown, key: string | number): unknown {
    const data = this.#convert(value, key);
    if (data === undefined) {
      throw new Fault("undefined");
    }
    return data;
  }

  /** `key` is the value's property name, which `toJSON` receives. */
  #convert(value: unknown, key: string | number): unknown {
    const toJSON = typeof value === "object" ? (value as { toJSON?: unknown } | null)?.toJSON : undefined;
    if (typeof toJSON !== "function") {
      return this.#content(value);
    }

    const replacement: unknown = toJSON.call(value, String(key));
    if (replacement === null && typeName(value) === "Date") {
      throw new Fault("an invalid date");
    }
    this.usedToJson = true;
    return this.#content(replacement);
  }

  #content(value: unknown): unknown {
    switch (typeof value) {
      case "object":
        return value === null ? null : this.#object(value);
      case "number":
        if (!Number.isFinite(value)) {
          throw new Fault(String(value));
        }
        return Math.abs(value) <= Number.MAX_SAFE_INTEGER ? value : numberOf(String(value));
      case "bigint":
        return numberOf(String(value));
      case "function":
      case "symbol":
        throw new Fault(`a ${typeof value}`);
      default:
        return value;
    }
  }

  #object(object: object): unknown {
    if (this.#ancestors.includes(object)) {
      throw new Fault(CYCLE);
    }

    const isArray = Array.isArray(object);
    if (!isArray && object.constructor !== Object) {
      if (JSON.isRawJSON(object)) {
        return parseNumbers(object.rawJSON);
      }
      if (/^(Number|String|Boolean|BigInt)$/.test(typeName(object)) && typeof object.valueOf() !== "object") {
        return this.#content(object.valueOf());
      }
      checkContent(object);
    }

    this.#ancestors.push(object);
    const data = isArray ? this.#elements(object) : this.#members(object);
    this.#ancestors.pop();
    return data;
  }

  #elements(array: readonly unknown[]): unknown[] {
    const data: unknown[] = [];
    try {
      while (data.length < array.length) {
        data.push(this.#required(array[data.length], data.length));
      }
    } catch (thrown) {
      throw below(data.length, thrown);
    }
    return data;
  }

  /** An undefined property counts as absent, as usual in JavaScript. */
  #members(object: object): Members {
    const data: Members = { ...object };
    let isEmpty = true;
    for (const name in data) {
      isEmpty = false;
      const part = data[name];
      if (typeof part === "string") {
        continue;
      }

      try {
        const converted = this.#convert(part, name);
        if (converted === undefined) {
          delete data[name];
        } else if (converted !== part) {
          data[name] = converted;
        }
      } catch (thrown) {
        throw below(name, thrown);
      }
    }

    if (isEmpty) {
      checkContent(object);
    }
    return data;
  }
}

/** Adds a step to the path of a fault. */
function below(key: string | number, thrown: unknown): unknown {
  if (thrown instanceof Fault) {
    const isIdentifier = typeof key === "string" && /^[\p{L}_$][\p{L}\p{N}_$]*$/u.test(key);
    thrown.path = (isIdentifier ? `.${key}` : `[${JSON.stringify(key)}]`) + thrown.path;
  }
  return thrown;
}

function checkContent(object: object): void {
  const type = typeName(object);
  if (hidesContent(object, type)) {
    const name = object.constructor?.name || type;
    const remedy = type === "Promise" ? "" : "; convert it to plain data, or give it a toJSON method";
    throw new Fault(`${/^[AEIO]/.test(name) ? "an" : "a"} ${name}`, remedy);
  }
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
