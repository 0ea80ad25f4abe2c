// Key patterns, such as `tenants/*/orders/`, in which a wildcard stands for any one segment.

export const WILDCARD = "*";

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

/** Returns the text before the first wildcard, with which all matching keys start. */
export function literalPrefix(pattern: string): string {
  return pattern.slice(0, pattern.indexOf(WILDCARD));
}

/** True if some key with this prefix matches the pattern. */
export function patternOverlaps(prefix: string, pattern: string, delimiter: string): boolean {
  const segments = prefix.split(delimiter);
  const expected = pattern.split(delimiter).slice(0, -1);
  return segments.every((segment, at) => {
    const wanted = expected[at] ?? WILDCARD;
    const unfinished = at === segments.length - 1;
    return wanted === WILDCARD || (unfinished ? wanted.startsWith(segment) : wanted === segment);
  });
}

/** True if some key matches both patterns. */
export function patternsOverlap(left: string, right: string, delimiter: string): boolean {
  const others = right.split(delimiter).slice(0, -1);
  return left
    .split(delimiter)
    .slice(0, -1)
    .every(
      (segment, at) => segment === WILDCARD || [WILDCARD, segment].includes(others[at] ?? WILDCARD),
    );
}
