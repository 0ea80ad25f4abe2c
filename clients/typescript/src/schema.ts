// Validates JSON values with any library that implements Standard Schema, such as Zod, Valibot or ArkType.

import { changedNumber, difference, droppedMember, withDefaults } from "./differences.js";
import { Entry } from "./entry.js";
import { KvError } from "./errors.js";
import { jsonText } from "./json.js";
import { type LongNumber, parseNumbers } from "./numbers.js";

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

/** Runs validations, and yields those that are asynchronous. `run` then returns a promise only if necessary. */
type Steps<T> = Generator<Promise<unknown>, T, unknown>;

/** Converts the values of one schema to and from JSON text. */
export class Codec<T> {
  readonly #schema: StandardSchema<unknown, T>;
  readonly #isStrict: boolean;

  constructor(schema: StandardSchema<unknown, T>, isStrict: boolean) {
    this.#schema = schema;
    this.#isStrict = isStrict;
  }

  async decode(entry: Entry): Promise<TypedEntry<T>> {
    if (entry.text === undefined) {
      const message = entry.raw === undefined ? "it was read with keysOnly" : "it is raw bytes, not JSON";
      throw mismatch("read", entry.key, { message });
    }

    // The wrapper keeps a value with a `then` member from being awaited.
    const { value } = await run(this.#read(entry.key, entry.text));
    // Copy the entry, because a transaction returns the same entry to every read of the key.
    return Object.assign(Object.create(Entry.prototype), entry, { value });
  }

  /**
   * Returns the JSON text of a valid value, synchronously unless the schema is asynchronous. It validates the text as a
   * read would, because a value such as a Date can pass a schema that its JSON fails.
   */
  encode(key: string, value: unknown): string | Promise<string> {
    return run(this.#write(key, value));
  }

  *#read(key: string, text: string): Steps<{ value: T }> {
    if (yield* this.#ignoresProjection(text)) {
      const message = 'it is a projection from `fields`, whose members have names such as "/name"';
      throw mismatch("read", key, { message });
    }

    const { value } = yield* this.#parse("read", key, text);
    const varying = this.#isStrict && difference(value, (yield* this.#parse("read", key, text)).value);
    if (varying) {
      throw mismatch("read", key, { message: "the member is missing, and its default differs on each read", path: varying });
    }
    return { value };
  }

  *#write(key: string, value: unknown): Steps<string> {
    const name = `key ${JSON.stringify(key)}: value`;
    const given = jsonText(value, name, { allowsBigints: true });
    const { value: output } = yield* this.#parse("write", key, given);
    if (!this.#isStrict) {
      return given;
    }

    const text = jsonText(withDefaults(parseNumbers(given, exactValue), output), name, { allowsBigints: true });
    const { value: stored } = yield* this.#parse("write", key, text);
    // A schema may reject the value itself but accept its JSON form, as a string schema does with a Date.
    const direct = yield* this.#validate(withDefaults(value, output));
    const changed = difference(output, stored) ?? (direct.issues ? undefined : difference(direct.value, stored));
    if (changed) {
      throw mismatch("write", key, { message: "it would read back changed", path: changed });
    }
    return text;
  }

  /** Validates JSON text. A long integer is a bigint, unless the schema accepts a double that is written the same. */
  *#parse(direction: Direction, key: string, text: string): Steps<{ value: T }> {
    const numbers: LongNumber[] = [];
    const stored = parseNumbers(text, (number) => numbers[numbers.push(number) - 1]);
    const isPlain = numbers.length === 0 && !this.#isStrict;

    // The schema gets its own copy, because it may change its input.
    let result = yield* this.#validate(isPlain ? stored : parseNumbers(text, (it) => (it.survives ? Number(it.text) : exactValue(it))));
    if (numbers.some((it) => it.survives) && (result.issues || changedNumber(stored, result.value, this.#isStrict))) {
      result = yield* this.#validate(parseNumbers(text, exactValue));
    }
    if (result.issues) {
      const issue = result.issues[0] ?? { message: "it is invalid" };
      const hint = /bigint/i.test(issue.message) ? " (integers beyond 2^53 are read as bigint, and others as number)" : "";
      throw mismatch(direction, key, { message: issue.message + hint, path: issue.path }, result.cause ?? result.issues);
    }

    const rounded = numbers.length > 0 && changedNumber(stored, result.value, this.#isStrict);
    if (rounded) {
      throw mismatch(direction, key, { message: "the number has more digits than a double can hold", path: rounded });
    }
    const dropped = this.#isStrict && droppedMember(stored, result.value);
    if (dropped) {
      throw mismatch(direction, key, { message: "the schema would drop this member", path: dropped });
    }
    return result;
  }

  /** True if `text` is a projection, but the schema looks only for ordinary members, and would return its defaults. */
  *#ignoresProjection(text: string): Steps<boolean> {
    const projection = /^\{"["/]/.test(text) && (JSON.parse(text) as object);
    if (!projection || !Object.keys(projection).every(isPointer)) {
      return false;
    }

    // Standard Schema does not list a schema's members, so record which ones it reads.
    const names: string[] = [];
    const record = (name: string | symbol): void => void (typeof name === "string" && !(name in {}) && name !== "then" && names.push(name));
    yield* this.#validate(
      new Proxy(projection, {
        get(target, name) {
          record(name);
          return Reflect.get(target, name);
        },
        has(target, name) {
          record(name);
          return Reflect.has(target, name);
        },
      }),
    );
    return names.length > 0 && !names.some(isPointer);
  }

  *#validate(input: unknown): Steps<Validation<T> & { cause?: unknown }> {
    try {
      const result = this.#schema["~standard"].validate(input);
      return "then" in result ? ((yield result) as Validation<T>) : result;
    } catch (cause) {
      // A transformation, such as BigInt, may throw instead of reporting an issue.
      return { issues: [{ message: String(cause) }], cause };
    }
  }
}

function run<T>(steps: Steps<T>, step = steps.next()): T | Promise<T> {
  if (step.done) {
    return step.value;
  }
  return step.value.then(
    (result) => run(steps, steps.next(result)),
    (cause) => run(steps, steps.throw(cause)),
  );
}

function exactValue({ isInteger, text }: LongNumber): bigint | number {
  return isInteger ? BigInt(text) : Number(text);
}

function isPointer(name: string): boolean {
  return name === "" || name.startsWith("/");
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
