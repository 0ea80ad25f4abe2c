// Finds the tenants that a new limit would stop at once. Contains no UI code.

import type {
  GetUsageResponse,
  ListTenantsResponse,
  Quota,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { literalPrefix, WILDCARD } from "../pattern.js";
import { PAGES_MAX } from "./model.js";

export const USAGE_CALLS_MAX = 50;

export interface Proposal {
  /** The pattern, if `delimiter` is not empty, and otherwise the prefix. */
  readonly text: string;
  readonly delimiter: string;
  readonly maxBytes: bigint | undefined;
  readonly maxKeys: bigint | undefined;
}

export interface Usage {
  readonly prefix: string;
  readonly keys: bigint;
  readonly bytes: bigint;
  readonly estimated?: boolean;
}

export interface Impact {
  /** The tenants that are at or above a limit. */
  readonly blocked: readonly Usage[];
  /** False if some tenants were not examined. */
  readonly complete: boolean;
  /** False if the sizes lack indexes and history, which are counted only under a quota. */
  readonly exact: boolean;
}

export interface UsageSource {
  getUsage(prefix: string, delimiter: string): Promise<GetUsageResponse>;
  listTenants(prefix: string, pageToken: string): Promise<ListTenantsResponse>;
}

function reaches({ maxBytes, maxKeys }: Proposal, { bytes, keys }: Usage): boolean {
  return (
    (maxBytes !== undefined && bytes >= maxBytes) || (maxKeys !== undefined && keys >= maxKeys)
  );
}

export async function impactOf(
  proposal: Proposal,
  quotas: readonly Quota[],
  source: UsageSource,
): Promise<Impact> {
  const { text, delimiter } = proposal;
  if (!delimiter) {
    return prefixImpact(proposal, quotas.length > 0, source);
  }
  if (quotas.some(({ pattern, ready }) => pattern === text && ready)) {
    return tenantsImpact(proposal, source);
  }

  // A quota on a tenant's prefix replaces the limits of the pattern.
  const impact = await foldersImpact(proposal, source);
  const own = new Set(quotas.map(({ prefix }) => prefix));
  return { ...impact, blocked: impact.blocked.filter(({ prefix }) => !own.has(prefix)) };
}

async function prefixImpact(
  proposal: Proposal,
  hasQuotas: boolean,
  source: UsageSource,
): Promise<Impact> {
  const { text } = proposal;
  const tenants = hasQuotas ? (await source.listTenants(text, "")).tenants : [];
  const tenant = tenants.find(({ prefix, quota }) => prefix === text && quota?.ready);
  const total = tenant ?? (await source.getUsage(text, "")).total;
  const usage = { keys: 0n, bytes: 0n, ...total, prefix: text };
  const blocked = reaches(proposal, usage) ? [usage] : [];
  return { blocked, complete: true, exact: tenant !== undefined };
}

async function tenantsImpact(proposal: Proposal, source: UsageSource): Promise<Impact> {
  const blocked: Usage[] = [];
  let pageToken = "";
  let complete = false;

  for (let page = 0; page < PAGES_MAX && !complete; page++) {
    const list = await source.listTenants(literalPrefix(proposal.text), pageToken);
    const tenants = list.tenants.filter(({ quota }) => quota?.pattern === proposal.text);
    blocked.push(...tenants.filter((tenant) => reaches(proposal, tenant)));
    pageToken = list.nextPageToken;
    complete = pageToken === "";
  }
  return { blocked, complete, exact: true };
}

/** Searches depth first, and skips each folder that is below the limits, because its subfolders are too. */
async function foldersImpact(proposal: Proposal, source: UsageSource): Promise<Impact> {
  const { text, delimiter } = proposal;
  const blocked: Usage[] = [];
  let complete = true;
  let calls = 0;

  const search = async (parent: string, rest: string): Promise<void> => {
    if (calls++ >= USAGE_CALLS_MAX) {
      complete = false;
      return;
    }

    const at = rest.indexOf(WILDCARD);
    const prefix = parent + (at < 0 ? rest : rest.slice(0, at));
    const { total, folders, other } = await source.getUsage(prefix, delimiter);
    if (at < 0) {
      blocked.push(...(total && reaches(proposal, total) ? [{ ...total, prefix }] : []));
      return;
    }

    complete &&= !(other && reaches(proposal, other));
    const below = rest.slice(at + WILDCARD.length + delimiter.length);
    for (const folder of folders.filter((each) => reaches(proposal, each))) {
      if (below) {
        await search(folder.prefix, below);
      } else {
        blocked.push(folder);
      }
    }
  };
  await search("", text);
  return { blocked, complete, exact: false };
}
