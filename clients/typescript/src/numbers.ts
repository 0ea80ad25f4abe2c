// JSON numbers that a double cannot hold, and a parser that keeps them.

const JSON_NUMBER = /^-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][-+]?\d+)?$/;

/**
 * Skips strings, punctuation and the numbers that any double holds: those of up to 15 digits without an exponent. It
 * then captures the next number, if there is one. Repetitions are bounded, because each uses the backtracking stack.
 */
const NEXT_NUMBER = /(?:[^"\d]+|"[^"\\]*(?:\\.[^"\\]*){0,2048}"|[\d.]{1,15}(?![\d.eE])){0,256}(\d[\d.eE+-]*)?/y;

/** A number that a double would change, such as 0.1234567890123456789. Writes and `JSON.stringify` store its digits. */
export class ExactNumber {
  /** The number as JSON text. */
  readonly text: string;
  /** An own property, so that `structuredClone` throws instead of turning the number into an ordinary object. */
  readonly toJSON: () => unknown = rawNumber;

  constructor(text: string) {
    if (typeof text !== "string" || !JSON_NUMBER.test(text)) {
      throw new TypeError(`ExactNumber needs the text of a JSON number, such as "19.99", not ${String(text)}`);
    }
    this.text = text;
    Object.freeze(this);
  }

  /** Returns the nearest double. */
  valueOf(): number {
    return Number(this.text);
  }

  toString(): string {
    return this.text;
  }
}

function rawNumber(this: ExactNumber): unknown {
  return JSON.rawJSON(this.text);
}

/** Selects the form in which the application or a schema receives a long number. */
export type NumberForm = (number: ExactNumber) => unknown;

/** Like `JSON.parse`, but passes each long number through `form`. */
export function parseNumbers(text: string, form: NumberForm = (number) => number): unknown {
  if (!mayHaveLongNumber(text)) {
    return JSON.parse(text);
  }

  return JSON.parse(text, (_, value: unknown, { source }) => (typeof value === "number" && isLong(source!) ? form(new ExactNumber(source!)) : value));
}

/** Returns a number token as a double, or as an `ExactNumber` if it is long. */
export function numberOf(token: string): number | ExactNumber {
  return isLong(token) ? new ExactNumber(token) : Number(token);
}

/** The form of untyped reads. An integer stays a number if a write of that number has the same digits. */
export function untypedForm(number: ExactNumber): number | bigint | ExactNumber {
  if (!isInteger(number.text)) {
    return number;
  }
  return String(number.valueOf()) === number.text ? number.valueOf() : BigInt(number.text);
}

export function isInteger(token: string): boolean {
  return /^-?\d+$/.test(token);
}

/** True if the nearest double is written with the same value. */
export function survives(token: string): boolean {
  const written = String(Number(token));
  return written === token || normalized(written) === normalized(token);
}

/** True for an integer beyond 2^53, and for a decimal that a double would change. */
function isLong(token: string): boolean {
  return isInteger(token) ? !Number.isSafeInteger(Number(token)) : !survives(token);
}

function mayHaveLongNumber(text: string): boolean {
  for (let position = 0; position < text.length; position = NEXT_NUMBER.lastIndex) {
    NEXT_NUMBER.lastIndex = position;
    const token = NEXT_NUMBER.exec(text)?.[1];
    if (token !== undefined && isLong(token)) {
      return true;
    }
    if (NEXT_NUMBER.lastIndex <= position) {
      return true; // A string has too many escapes for the pattern, or the text is malformed.
    }
  }
  return false;
}

/** Returns the same text for all spellings of a number, apart from its sign. */
function normalized(token: string): string {
  const [mantissa = "", exponent = "0"] = token.replace(/^-/, "").split(/[eE]/);
  const [integer = ""] = mantissa.split(".");
  const digits = mantissa.replace(".", "");
  const first = digits.search(/[1-9]/);
  if (first < 0) {
    return mantissa.replace(/[0.]+/, "0");
  }

  let end = digits.length;
  while (digits[end - 1] === "0") {
    end--;
  }
  return `${digits.slice(first, end)}e${Number(exponent) + integer.length - first}`;
}
