// Validates JSON values with any library that implements Standard Schema, such as Zod, Valibot or ArkType.

import { Entry } from "./entry.js";
import { KvError } from "./errors.js";
import { jsonText } from "./json.js";

/** The part of Standard Schema version 1 that the client uses. Writes take `Input`, and reads return `Output`. */
export interface StandardSchema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly version: 1;
    readonly validate: (value: unknown) => Validation<Output> | Promise<Validation<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validation<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[] };

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** An entry with its validated value. */
export interface TypedEntry<T> extends Entry {
  readonly value: T;
}

type Direction = "read" | "write";

export async function decode<T>(schema: StandardSchema<unknown, T>, entry: Entry): Promise<TypedEntry<T>> {
  if (entry.text === undefined) {
    const message = entry.raw === undefined ? "it was read with keysOnly" : "it is raw bytes, not JSON";
    throw mismatch("read", entry.key, { message });
  }

  // Copy the entry, because a transaction returns the same entry to every read of the key.
  const copy = (value: T): TypedEntry<T> => Object.assign(Object.create(Entry.prototype), entry, { value });
  return validate(schema, "read", entry.key, entry.text, copy);
}

/**
 * Returns the JSON text of a valid value, synchronously unless the schema is asynchronous. It validates the text as a
 * read would, because a value such as a Date can pass a schema that its JSON fails.
 */
export function encode(schema: StandardSchema, key: string, value: unknown): string | Promise<string> {
  const text = jsonText(value, `key ${JSON.stringify(key)}: value`);
  return validate(schema, "write", key, text, () => text);
}

function validate<T, R>(
  schema: StandardSchema<unknown, T>,
  direction: Direction,
  key: string,
  text: string,
  accept: (value: T) => R,
): R | Promise<R> {
  const finish = (result: Validation<T>): R => {
    if (result.issues) {
      throw mismatch(direction, key, result.issues[0] ?? { message: "it is invalid" }, result.issues);
    }
    return accept(result.value);
  };

  // A transformation, such as BigInt, may throw instead of reporting an issue.
  const fail = (cause: unknown): never => {
    throw mismatch(direction, key, { message: String(cause) }, cause);
  };

  let result: Validation<T> | Promise<Validation<T>>;
  try {
    result = schema["~standard"].validate(JSON.parse(text));
  } catch (cause) {
    return fail(cause);
  }
  return "then" in result ? result.then(finish, fail) : finish(result);
}

function mismatch(direction: Direction, key: string, issue: Issue, cause?: unknown): KvError {
  const names = Array.from(issue.path ?? [], (step) => String(typeof step === "object" ? step.key : step));
  const pointer = names.map((name) => `/${name.replaceAll("~", "~0").replaceAll("/", "~1")}`).join("");
  const problem = `the value of key ${JSON.stringify(key)} does not match the schema${pointer && ` at ${pointer}`}: ${issue.message}`;
  const metadata = { key, pointer };

  if (direction === "write") {
    const message = `${problem}; correct the value, which is validated in its JSON form`;
    return new KvError("invalid-argument", "INVALID_ARGUMENT", "TYPE_MISMATCH", message, metadata, { cause });
  }

  const message = `${problem}; correct the stored value or the schema, or read the key without a schema`;
  return new KvError("other", "FAILED_PRECONDITION", "TYPE_MISMATCH", message, metadata, { cause });
}
