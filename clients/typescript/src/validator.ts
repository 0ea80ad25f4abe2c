// Validates JSON data with any library that implements Standard Schema, such as Zod, Valibot or ArkType.

import { copyOf, type Path } from "./data.js";
import { changedNumber } from "./differences.js";
import { type ExactNumber, isInteger, type NumberForm, survives } from "./numbers.js";

/** The part of Standard Schema version 1 that the client uses. Writes take `Input`, and reads return `Output`. */
export interface StandardSchema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly version: 1;
    readonly validate: (value: unknown) => Validation<Output> | Promise<Validation<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}

type Validation<T> = { readonly value: T; readonly issues?: undefined } | { readonly issues: readonly Issue[]; readonly cause?: unknown };

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** Data that a schema has accepted, with the form in which the schema has received the long numbers. */
export interface Parsed<T = unknown> {
  readonly data: unknown;
  readonly output: T;
  readonly form: NumberForm;
}

/** Why data does not fit a schema. */
export class Mismatch {
  constructor(
    readonly message: string,
    readonly path: Path = [],
    readonly cause?: unknown,
  ) {}
}

/** Runs validations, and yields those that are asynchronous. `run` then returns a promise only if necessary. */
export type Steps<T> = Generator<Promise<unknown>, T, unknown>;

export function run<T>(steps: Steps<T>, step = steps.next()): T | Promise<T> {
  if (step.done) {
    return step.value;
  }
  return step.value.then(
    (result) => run(steps, steps.next(result)),
    (cause) => run(steps, steps.throw(cause)),
  );
}

const exactForm = (number: ExactNumber): unknown => (isInteger(number.text) ? BigInt(number.text) : number);

function bigintForm(number: ExactNumber): unknown {
  const nearest = number.valueOf();
  return isInteger(number.text) || nearest === 0 || !Number.isFinite(nearest) ? exactForm(number) : nearest;
}

const doubleForm = (number: ExactNumber): unknown => (survives(number.text) ? number.valueOf() : bigintForm(number));

/** Standard Schema does not reveal which form of a long number a schema expects, so these are tried in order. */
const FORMS: readonly NumberForm[] = [doubleForm, bigintForm, exactForm];

export class Validator<T = unknown> {
  readonly #standard: StandardSchema<unknown, T>["~standard"];

  constructor(schema: StandardSchema<unknown, T>) {
    this.#standard = schema["~standard"];
  }

  /** Validates a copy of the data, because a schema may change its input, or return parts of it to the application. */
  *parse(data: unknown, isStrict = false): Steps<Parsed<T> | Mismatch> {
    let mismatch: Mismatch | undefined;
    for (const form of FORMS) {
      let hasLongNumber = false;
      const input = copyOf(data, (number) => {
        hasLongNumber = true;
        return form(number);
      });

      const result = yield* this.validate(input);
      if (result.issues) {
        mismatch ??= mismatchOf(result.issues, result.cause);
      } else {
        const rounded = hasLongNumber && changedNumber(data, result.value, isStrict);
        if (!rounded) {
          return { data, output: result.value, form };
        }
        mismatch ??= new Mismatch("the number has more digits than a double can hold", rounded);
      }

      if (!hasLongNumber) {
        break;
      }
    }
    return mismatch as Mismatch;
  }

  *validate(input: unknown): Steps<Validation<T>> {
    try {
      const result = this.#standard.validate(input);
      return "then" in result ? ((yield result) as Validation<T>) : result;
    } catch (cause) {
      // A transform, such as BigInt, may throw instead of reporting an issue.
      return { issues: [{ message: String(cause) }], cause };
    }
  }
}

function mismatchOf(issues: readonly Issue[], cause: unknown): Mismatch {
  const { message = "it is invalid", path = [] } = issues[0] ?? {};
  const hint = /bigint/i.test(message) ? " (integers beyond 2^53 are read as bigint, and others as number)" : "";
  const names = Array.from(path, (step) => String(typeof step === "object" ? step.key : step));
  return new Mismatch(message + hint, names, cause ?? issues);
}
