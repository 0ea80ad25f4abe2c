// The precondition that keeps a save from overwriting another administrator's change.

/**
 * Returns the headers of a call that fails with `VERSION_MISMATCH` unless its entry still has
 * `revision` or, without one, is still absent.
 */
export function ifUnchanged(revision: bigint | undefined): Record<string, string> {
  return revision === undefined ? { "if-none-match": "*" } : { "if-match": `"${revision}"` };
}
