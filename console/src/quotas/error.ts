// Describes a write that a quota rejected.

import type { KvError } from "../api.js";
import { bytes, several, visibleKey } from "../text.js";

/** Returns `undefined` for any other error, including the QUOTA of a limit on requests. */
export function quotaProblem({
  reason,
  metadata,
}: KvError): { what: string; remedy: string } | undefined {
  const { quota = "", tenant, limit, max, used } = metadata;
  if (reason !== "QUOTA" || tenant === undefined || max === undefined) {
    return undefined;
  }

  const amount = (text: string): string =>
    limit === "keys" ? several(Number(text), "key") : bytes(Number(text));
  // The server reports the usage only to users who may read all of the tenant's keys.
  const usage = used === undefined ? "" : `: it has ${amount(used)}`;
  return {
    what: `${visibleKey(tenant) || "The store"} has reached its quota of ${amount(max)}${usage}.`,
    remedy: `This write was not applied. Delete documents, or ask an administrator to raise the quota for ${visibleKey(quota) || "all keys"}.`,
  };
}
