// Generates access tokens. `crypto.subtle` is not used, because plain HTTP pages do not have it.

import { base64Encode } from "@bufbuild/protobuf/wire";
import { sha256 } from "@noble/hashes/sha2.js";

const RANDOM_BYTES = 32;

/** Returns a new token and its SHA-256 hash. Only the hash is sent to the cluster. */
export function generateToken(): { text: string; hash: Uint8Array } {
  const text = `kvt_${base64Encode(crypto.getRandomValues(new Uint8Array(RANDOM_BYTES)), "url")}`;
  return { text, hash: sha256(new TextEncoder().encode(text)) };
}
