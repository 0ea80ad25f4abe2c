// A transfer is held in the tab's memory. The CLI streams, so it has no such limits.

export const KEYS_MAX = 1_000_000;
/** Applies to imported files, exported files and the key list of a delete. */
export const BYTES_MAX = 64 << 20;
/** The timeout of each call, including its retries. It outlasts a leader election. */
export const TIMEOUT_MS = 20_000;

const ENCODER = new TextEncoder();

export function utf8Length(text: string): number {
  return /^[ -~]*$/.test(text) ? text.length : ENCODER.encode(text).length;
}
