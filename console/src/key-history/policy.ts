// Decides which keys a history policy covers. Contains no UI code.

import type { HistoryPolicy } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { scopesOf } from "../browse/keys.js";
import { literalPrefix, matchesPattern, patternOverlaps, patternsOverlap } from "../pattern.js";
import { prefixOption, quoted, visibleKey } from "../text.js";

/** The keys of a policy. If it has a pattern, `prefix` has the same text. */
export type PolicyKeys = Pick<HistoryPolicy, "prefix" | "pattern" | "delimiter">;

/** True if the policy covers this key, and every key that starts with it. */
export function covers({ prefix, pattern, delimiter }: PolicyKeys, key: string): boolean {
  return pattern ? matchesPattern(key, pattern, delimiter) : key.startsWith(prefix);
}

/** True if the policy covers some keys with this prefix. */
export function coversPart(policy: PolicyKeys, prefix: string): boolean {
  return policy.pattern
    ? patternOverlaps(prefix, policy.pattern, policy.delimiter)
    : policy.prefix.startsWith(prefix) || covers(policy, prefix);
}

/** True if both policies cover some key. Only the server compares patterns with different delimiters. */
export function conflicts(left: PolicyKeys, right: PolicyKeys): boolean {
  if (!left.pattern || !right.pattern) {
    return left.pattern ? coversPart(left, right.prefix) : coversPart(right, left.prefix);
  }
  return (
    left.delimiter === right.delimiter &&
    patternsOverlap(left.pattern, right.pattern, left.delimiter)
  );
}

/** Returns disjoint, readable prefixes that contain all keys of `prefix` that have a policy. */
export function historyScopes(
  prefix: string,
  policies: readonly PolicyKeys[],
  readable: readonly string[],
): string[] {
  const starts = policies.map((each) => (each.pattern ? literalPrefix(each.pattern) : each.prefix));
  return scopesOf(prefix, starts)
    .flatMap((scope) => scopesOf(scope, readable))
    .filter((scope) => policies.some((policy) => coversPart(policy, scope)));
}

export function policyName({ prefix }: PolicyKeys): string {
  return visibleKey(prefix) || "all keys";
}

/** Returns the request fields that identify a policy. */
export function policyId({
  prefix,
  pattern,
}: PolicyKeys): { prefix: string } | { pattern: string } {
  return pattern ? { pattern } : { prefix };
}

/** Returns the CLI option that names a policy. */
export function policyOption({ prefix, pattern }: PolicyKeys): string {
  return pattern ? `--pattern=${quoted(pattern)}` : prefixOption(prefix);
}
