// Reads the JSON numbers that a double cannot hold, from their source text.

/** A double holds any 15 digits, unless an exponent takes them out of its range. */
const MAY_ROUND = /[\d.]{16}|\d[eE]/;
/** Programs in other languages print a double with up to this many digits. */
const DOUBLE_DIGITS = 17;

/** A stored integer beyond 2^53, or a decimal that a double would change. */
export class LongNumber {
  readonly text: string;

  constructor(text: string) {
    this.text = text;
  }

  /** True if the nearest double is written with the same value. */
  get survives(): boolean {
    return normalized(this.text) === normalized(String(Number(this.text)));
  }

  get isInteger(): boolean {
    return /^-?\d+$/.test(this.text);
  }

  /** True for a decimal such as 0.10000000000000001, which may be another program's spelling of a double. */
  get mayBeDouble(): boolean {
    const value = Number(this.text);
    return !this.isInteger && Number.isFinite(value) && value !== 0 && digitsOf(this.text).length <= DOUBLE_DIGITS;
  }
}

/** Like `JSON.parse`, but returns the result of `convert` for each `LongNumber`. */
export function parseNumbers(text: string, convert: (number: LongNumber) => unknown): unknown {
  if (!MAY_ROUND.test(text)) {
    return JSON.parse(text);
  }

  return JSON.parse(text, (_, value: unknown, { source }) =>
    typeof value === "number" && isLong(source!) ? convert(new LongNumber(source!)) : value,
  );
}

function isLong(token: string): boolean {
  const number = new LongNumber(token);
  return number.isInteger ? !Number.isSafeInteger(Number(token)) : MAY_ROUND.test(token) && !number.survives;
}

function digitsOf(number: string): string {
  const digits = number.replace(/[eE].*/, "").replace(/\D/g, "");
  let end = digits.length;
  while (digits[end - 1] === "0") {
    end--;
  }
  return digits.slice(0, end).replace(/^0+/, "");
}

/** Returns the same text for all spellings of a number, apart from its sign. */
function normalized(number: string): string {
  const [mantissa = "", exponent = "0"] = number.replace(/^-/, "").split(/[eE]/);
  const [integer = ""] = mantissa.split(".");
  const firstDigit = mantissa.replace(".", "").search(/[1-9]/);
  return firstDigit < 0 ? mantissa.replace(/[0.]+/, "0") : `${digitsOf(number)}e${Number(exponent) + integer.length - firstDigit}`;
}
