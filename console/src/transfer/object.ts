// Inspects the text of one JSON object.

import { tokens } from "../json.js";

/** Yields the name and the exact text of each member of a valid object. */
export function* members(object: string): Generator<[string, string], void, undefined> {
  let [depth, at, start, name] = [0, 0, 0, ""];
  for (const { kind, text } of tokens(object)) {
    if (depth === 1 && kind === "name") {
      name = JSON.parse(text);
    } else if (depth === 1 && text.endsWith(":")) {
      start = at + text.length;
    } else if (depth === 1 && start > 0 && (text === "," || text === "}")) {
      yield [name, object.slice(start, at).trim()];
    }
    depth += Number(text === "{" || text === "[") - Number(text === "}" || text === "]");
    at += text.length;
  }
}

/** Returns the browser's description of a syntax error, with the offset if it reports one. */
export function syntaxError(text: string): { from: number; message: string } | undefined {
  try {
    JSON.parse(text);
    return undefined;
  } catch (thrown) {
    const { message } = thrown as SyntaxError;
    const cause = message.replace(/( in JSON)? at (position|line) \d.*| is not valid JSON$/, "");
    return {
      from: Number(/at position (\d+)/.exec(message)?.[1] ?? 0),
      message: `Invalid JSON: ${cause.replace(/\s+/g, " ")}.`,
    };
  }
}
