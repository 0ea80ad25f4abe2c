// Validates JSON text by the server's rules: RFC 8259 in UTF-8, with a limit on nesting. Duplicate
// names, numbers of any size and escaped lone surrogates are valid.

import { visible } from "./text.js";

export const DEPTH_MAX = 128;

/** The first error in a text. Offsets and columns count UTF-16 code units. */
export interface JsonError {
  readonly from: number;
  readonly to: number;
  /** Lines and columns start at 1. */
  readonly line: number;
  readonly column: number;
  readonly message: string;
}

const WORD = /[\w.+-]+/y;
const LITERAL = /^(?:true|false|null|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?)$/;
const ESCAPE = /\\(?:["\\/bfnrt]|u[\da-fA-F]{4})/y;

export function isSpace(char: string | undefined): boolean {
  return char === " " || char === "\n" || char === "\r" || char === "\t";
}

/** Returns the first error, or `undefined` if the server accepts the syntax. */
export function syntaxError(text: string): JsonError | undefined {
  const validator = new Validator(text);
  validator.document();
  return validator.error;
}

/** Recursive descent. Each step returns false after it has recorded an error. */
class Validator {
  error: JsonError | undefined;
  private at = 0;

  constructor(private readonly text: string) {}

  document(): boolean {
    if (this.peek() === undefined) {
      return this.fail('Enter a JSON value, such as {"name": "Ada"}.');
    }
    return this.value(0) && (this.peek() === undefined || this.expected("the end of the document"));
  }

  private value(depth: number): boolean {
    const char = this.peek();
    if (char === "{" || char === "[") {
      return depth < DEPTH_MAX
        ? this.container(char === "{" ? "}" : "]", depth + 1)
        : this.fail(`Arrays and objects can be nested at most ${DEPTH_MAX} levels deep.`);
    }
    return char === '"' ? this.string() : this.literal();
  }

  private container(close: string, depth: number): boolean {
    this.at++;
    if (this.accept(close)) {
      return true;
    }
    while ((close === "]" || this.name()) && this.value(depth)) {
      if (!this.accept(",")) {
        return this.accept(close) || this.expected(`a comma or ${close}`);
      }
      const comma = this.at - 1;
      if (this.peek() === close) {
        return this.fail(`Remove the comma before ${close}.`, comma);
      }
    }
    return false;
  }

  private name(): boolean {
    if (this.peek() !== '"') {
      return this.expected("a name in double quotes");
    }
    return this.string() && (this.accept(":") || this.expected("a colon"));
  }

  private string(): boolean {
    const start = this.at++;
    while (this.text[this.at] !== '"') {
      const code = this.text.codePointAt(this.at);
      if (code === undefined || code === 0x0a || code === 0x0d) {
        return this.fail("This string has no closing quote on its line.", start, this.at);
      }
      if (code < 0x20 || (code >= 0xd800 && code <= 0xdfff)) {
        const escaped = JSON.stringify(this.text[this.at]).slice(1, -1);
        return this.fail(`Write this character as ${escaped}.`);
      }
      const length = code === 0x5c ? this.match(ESCAPE).length : code > 0xffff ? 2 : 1;
      if (length === 0) {
        return this.fail(
          this.text[this.at + 1] === "u"
            ? "\\u needs four hexadecimal digits."
            : "Unknown escape. Write a backslash as \\\\.",
        );
      }
      this.at += length;
    }
    this.at++;
    return true;
  }

  private literal(): boolean {
    const word = this.match(WORD);
    if (LITERAL.test(word)) {
      this.at += word.length;
      return true;
    }
    if (word === "") {
      return this.expected("a value");
    }
    const message = /^[\d.+-]/.test(word)
      ? "Invalid number. Write numbers like 7, -0.5 or 1e9, and text in double quotes."
      : "Put text in double quotes, or write true, false or null.";
    return this.fail(message, this.at, this.at + word.length);
  }

  private match(pattern: RegExp): string {
    pattern.lastIndex = this.at;
    return pattern.exec(this.text)?.[0] ?? "";
  }

  /** Skips white space, and returns the next character. */
  private peek(): string | undefined {
    while (isSpace(this.text[this.at])) {
      this.at++;
    }
    return this.text[this.at];
  }

  private accept(char: string): boolean {
    const found = this.peek() === char;
    this.at += Number(found);
    return found;
  }

  private expected(what: string): false {
    const next = this.text.slice(this.at, this.at + 2);
    const [char] = next;
    if (char === undefined) {
      return this.fail(`Expected ${what}, but the text ends here.`);
    }
    if (next === "//" || next === "/*") {
      return this.fail("JSON does not allow comments.");
    }
    if ("'‘’“”".includes(char)) {
      return this.fail('Use straight double quotes (").');
    }
    const found = this.match(WORD).slice(0, 30) || char;
    const name =
      char === '"'
        ? "a string"
        : /\p{Zs}/u.test(char)
          ? "a non-ASCII space"
          : `"${visible(found)}"`;
    return this.fail(`Expected ${what}, but found ${name}.`, this.at, this.at + found.length);
  }

  private fail(message: string, from = this.at, to = from + 1): false {
    const lines = this.text.slice(0, from).split(/\r\n?|\n/);
    const column = (lines.at(-1)?.length ?? 0) + 1;
    this.error = { from, to: Math.min(to, this.text.length), line: lines.length, column, message };
    return false;
  }
}
