// Describes a write that a quota rejected.

import type { KvError } from "../api.js";
import { address } from "../route.js";
import { bytes, several, visibleKey } from "../text.js";

export interface QuotaProblem {
  readonly what: string;
  readonly remedy: string;
  /** The page on which an administrator can purge the tenant's history, if it has any. */
  readonly purgeAddress: string | undefined;
}

/** Returns `undefined` for any other error, including the QUOTA of a limit on requests. */
export function quotaProblem({ reason, metadata }: KvError): QuotaProblem | undefined {
  const { quota = "", tenant, limit, max, used, history = "0" } = metadata;
  if (reason !== "QUOTA" || tenant === undefined || max === undefined) {
    return undefined;
  }

  const amount = (text: string): string =>
    limit === "keys" ? several(Number(text), "key") : bytes(Number(text));
  // The server reports the usage only to users who may read all of the tenant's keys.
  const usage = used === undefined ? "" : `: it has ${amount(used)}`;
  const hasHistory = limit === "bytes" && history !== "0";
  const share = hasHistory ? `, of which ${amount(history)} is history` : "";

  const raise = `raise the quota for ${visibleKey(quota) || "all keys"}`;
  let remedy = `Delete documents, or ask an administrator to ${raise}.`;
  if (hasHistory) {
    remedy = `Deleting documents frees no history. Delete documents and have an administrator purge the tenant's history, or ${raise}.`;
  } else if (limit === "bytes" && used === undefined) {
    remedy += " If the tenant has history, that counts until an administrator purges it.";
  }
  return {
    what: `${visibleKey(tenant) || "The store"} has reached its quota of ${amount(max)}${usage}${share}.`,
    remedy: `This write was not applied. ${remedy}`,
    purgeAddress: hasHistory ? address("quotas", { prefix: tenant }) : undefined,
  };
}
