// How keys, lease ids and commands are written, which depends on the cluster's mode.
//
// State and URLs hold native keys. In etcd mode, each character of a native key is one byte, and
// people read and type UTF-8 with `\xNN` for any byte, as in `command/etcd/notation.rs`.

/** Undefined until the node has reported the mode, which never changes. */
export let etcdMode: boolean | undefined;

export function setEtcdMode(enabled: boolean | undefined): void {
  etcdMode = enabled;
}

/** Characters that are invisible or that affect how other characters are rendered. */
export const HIDDEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/** The bytes that may be one character of UTF-8, or else a single byte above 127. */
const SEQUENCE =
  /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[\x80-\xff]/g;

const DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

function decode(data: Uint8Array): string | undefined {
  try {
    return DECODER.decode(data);
  } catch {
    return undefined;
  }
}

function escapeBytes(data: Uint8Array): string {
  return Array.from(data, (byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");
}

export function escapeUtf8(text: string): string {
  return escapeBytes(new TextEncoder().encode(text));
}

/** Returns a raw value as text if it is UTF-8 without control characters, except white space. */
export function plainText(data: Uint8Array | undefined): string | undefined {
  const text = data && decode(data);
  return text && /[^\P{Cc}\t\n\r]/u.test(text) ? undefined : text;
}

/** Returns the text that a person would type for a native key. */
export function keyText(key: string): string {
  if (!etcdMode) {
    return key;
  }
  return key
    .replace(/\\(?=x[\da-fA-F]{2})/g, escapeUtf8)
    .replace(SEQUENCE, (sequence) => {
      const data = Uint8Array.from(sequence, (byte) => byte.charCodeAt(0));
      return decode(data) ?? escapeBytes(data);
    })
    .replace(HIDDEN, escapeUtf8);
}

/** The inverse of `keyText`. */
export function nativeKey(text: string): string {
  if (!etcdMode) {
    return text;
  }
  // `keyText` escapes a key's own isolates, so these were copied from `visibleKey`.
  const typed = text.replace(/[\u2068\u2069]/g, "");
  return Array.from(new TextEncoder().encode(typed), (byte) => String.fromCharCode(byte))
    .join("")
    .replace(/\\x([\da-fA-F]{2})/g, (_, digits) => String.fromCharCode(Number(`0x${digits}`)));
}

/** Formats a lease id. etcdctl prints it as a signed hexadecimal number of 16 characters. */
export function leaseText(id: bigint): string {
  if (!etcdMode) {
    return String(id);
  }
  const signed = BigInt.asIntN(64, id);
  return signed < 0n
    ? `-${(-signed).toString(16).padStart(15, "0")}`
    : id.toString(16).padStart(16, "0");
}

/** Parses a lease id, or returns `undefined` if the text is not one. */
export function parseLease(text: string, hexadecimal = etcdMode): bigint | undefined {
  if (!hexadecimal) {
    return /^[1-9]\d{0,19}$/.test(text) && BigInt(text) < 2n ** 64n ? BigInt(text) : undefined;
  }
  const [, sign, digits = "0"] = /^(-?)([\da-f]{1,16})$/i.exec(text) ?? [];
  return BigInt.asUintN(64, BigInt(`0x${digits}`) * (sign ? -1n : 1n)) || undefined;
}

/** Returns the form of a CLI command that accepts the results of `keyText` and `leaseText`. */
export function keyCommand(command: string): string {
  return etcdMode ? `etcd ${command}` : command;
}

export function leaseCommand(verb: string, id: bigint): string {
  return keyCommand(`lease ${verb} ${leaseText(id).replace("-", "-- -")}`);
}
