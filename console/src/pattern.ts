// Key patterns, such as `tenants/*/orders/`, in which a wildcard stands for any one segment.

const WILDCARD = "*";

/** Explains why the text cannot end a segment, or returns `undefined` if it can. */
export function delimiterProblem(delimiter: string): string | undefined {
  return /^[!-/:-@[-`{-~]$/.test(delimiter) ? undefined : "Enter one ASCII punctuation character.";
}

/** Explains the common mistakes in a pattern. The server checks its limits. */
export function patternProblem(pattern: string, delimiter: string): string | undefined {
  const example = ["tenants", WILDCARD, ""].join(delimiter);
  if (!pattern.split(delimiter).includes(WILDCARD)) {
    return `A pattern needs a segment that is only ${WILDCARD}, as in ${example}.`;
  }
  return pattern.endsWith(delimiter)
    ? undefined
    : `End the pattern with ${delimiter}, as in ${example}.`;
}

/** True if the key starts with a match of the pattern. */
export function matchesPattern(key: string, pattern: string, delimiter: string): boolean {
  const segments = key.split(delimiter);
  const expected = pattern.split(delimiter).slice(0, -1);
  return (
    segments.length > expected.length &&
    expected.every((segment, at) => segment === WILDCARD || segment === segments[at])
  );
}
