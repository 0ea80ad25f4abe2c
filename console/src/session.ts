// The current user's permissions. They only decide what the console shows; the node enforces them.

import type { WhoAmIResponse } from "../gen/kvstore/admin/v1/admin_pb.js";

export type Identity = Omit<WhoAmIResponse, "$typeName" | "$unknown">;

/** The object stays the same until the user or the permissions change. */
export interface Session {
  /** Empty if the node does not require authentication. */
  readonly user: string;
  /** The token's id, or a name from the client certificate. */
  readonly credential: string;
  /** When the credential expires, in milliseconds since the Unix epoch, or 0 for never. */
  readonly expires: number;
  readonly admin: boolean;
  readonly observe: boolean;
  /** Sorted prefixes that do not overlap. `[""]` means all keys. */
  readonly read: readonly string[];
  readonly write: readonly string[];
  /** True if the user may read this key, and every key that starts with it. */
  canRead(keyOrPrefix: string): boolean;
  canWrite(keyOrPrefix: string): boolean;
}

function outermost(prefixes: readonly string[]): string[] {
  return [...new Set(prefixes)]
    .filter((prefix) => !prefixes.some((other) => other !== prefix && prefix.startsWith(other)))
    .sort();
}

export function sessionOf(identity: Identity): Session {
  const { user, credential, admin } = identity;
  const read = admin ? [""] : outermost(identity.read);
  const write = admin ? [""] : outermost(identity.write);
  return {
    user,
    credential,
    expires: Number(identity.endsMs),
    admin,
    observe: admin || identity.observe,
    read,
    write,
    canRead: (key) => read.some((prefix) => key.startsWith(prefix)),
    canWrite: (key) => write.some((prefix) => key.startsWith(prefix)),
  };
}
