// Combines the shard list, whose counts are estimates, with the counts from the Stats call.

export interface Count {
  readonly keys: number;
  readonly bytes: number;
  /** The numbers are estimates unless this is true. */
  readonly exact?: boolean;
}

/** Returns each shard's count. Uses `counted` only if it covers the same shards as `listed`. */
export function countsOf(
  listed: readonly Count[],
  counted: readonly Count[] | undefined,
): readonly Count[] {
  return counted?.length === listed.length ? counted : listed;
}

export function totalOf(counts: readonly Count[]): Count {
  return {
    keys: counts.reduce((sum, { keys }) => sum + keys, 0),
    bytes: counts.reduce((sum, { bytes }) => sum + bytes, 0),
    exact: counts.every(({ exact }) => exact),
  };
}

/** Returns the prefix that marks an estimate, or an empty string. */
export function about({ exact }: Pick<Count, "exact">): string {
  return exact ? "" : "about ";
}
