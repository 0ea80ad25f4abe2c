// Seeded generators of JSON text. SEED replays a run, and ITERATIONS lengthens it.

import { randomInt } from "node:crypto";
import { test } from "node:test";

const SEED = Number(process.env.SEED ?? randomInt(2 ** 32));
export const ITERATIONS = Number(process.env.ITERATIONS ?? 2_000);

const NAMES = [
  '"a"',
  '"\\u0061"',
  '""',
  '"0"',
  '"a/b~1"',
  '"__proto__"',
  '"é 😀"',
  '"\\" {[,:] \\\\"',
  '"\\ud800\\/\\n"',
  '"\u2028\u00a0\u007f"',
];
const SCALARS = [
  ...NAMES,
  ..."0 -0.0 1.10 1E+400 2e-7 12345678901234567890 true false null".split(" "),
];
const NOISE = [..."{}[],:\"'\\/ \t\n\r\f\0-+.019eEuxn\u00a0\ufeff\ud83d", "", "", "true", "//"];

export class JsonGenerator {
  #state = SEED;

  below(bound: number): number {
    this.#state = (Math.imul(this.#state, 1_664_525) + 1_013_904_223) >>> 0;
    return Math.floor((this.#state / 2 ** 32) * bound);
  }

  pick<T>(choices: readonly T[]): T {
    return choices[this.below(choices.length)] as T;
  }

  /** Returns the tokens of a valid document. */
  tokens(depth = 4): string[] {
    if (this.below(depth + 1) === 0) {
      return [this.pick(SCALARS)];
    }
    const object = this.below(2) === 0;
    const inner = Array.from({ length: this.below(4) }, () => [
      ",",
      ...(object ? [this.pick(NAMES), ":"] : []),
      ...this.tokens(depth - 1),
    ]);
    return [object ? "{" : "[", ...inner.flat().slice(1), object ? "}" : "]"];
  }

  /** Joins tokens with random white space. */
  text(tokens = this.tokens()): string {
    return ["", ...tokens]
      .map((token) => token + this.pick(["", "", "", " ", "\t", "\n", "\r\n", "\r"]))
      .join("");
  }

  /** Returns a document with random edits, which may or may not be valid. */
  mutant(): string {
    let text = this.text();
    for (let edits = this.below(2); edits >= 0; edits--) {
      const at = this.below(text.length + 1);
      text = text.slice(0, at) + this.pick(NOISE) + text.slice(at + this.pick([0, 0, 1, 1, 2, 99]));
    }
    return text;
  }
}

/** Defines a test that runs `check` repeatedly. Its name includes the seed. */
export function property(
  name: string,
  check: (random: JsonGenerator) => unknown,
  iterations = ITERATIONS,
): void {
  test(`${name} (SEED=${SEED})`, async () => {
    const random = new JsonGenerator();
    for (let n = 0; n < iterations; n++) {
      await check(random);
    }
  });
}
