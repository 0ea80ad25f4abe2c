// Parses limits, and ranks tenants by how full they are. Contains no UI code.

import type {
  ListTenantsResponse,
  Quota,
  TenantUsage,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { prefixOption, quoted, visibleKey } from "../text.js";

/** The share of a limit at which the server raises the alarm `quota_filling`. */
export const FILLING = 0.8;
export const TENANTS_SHOWN = 100;
export const PAGES_MAX = 10;

/** Each unit is 1,024 times the previous one. As in the CLI, "MB" is another name for "MiB". */
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

function uint64(value: bigint): bigint | undefined {
  return value < 2n ** 64n ? value : undefined;
}

/** Parses a whole number. Returns `undefined` if the text is invalid. */
export function parseCount(text: string): bigint | undefined {
  return /^\d+$/.test(text.trim()) ? uint64(BigInt(text)) : undefined;
}

/** Parses a size such as "100MiB". The unit is required, because a limit of 100 bytes stops a tenant. */
export function parseSize(text: string): bigint | undefined {
  const [, digits = "", unit = ""] = /^(\d+) *(B|[KMGT]I?B)$/.exec(text.trim().toUpperCase()) ?? [];
  const power = UNITS.findIndex((name) => name[0] === unit[0]);
  return power < 0 ? undefined : uint64(BigInt(digits) * 1024n ** BigInt(power));
}

/** Formats a size exactly, so that editing a quota does not round its limit. */
export function sizeText(size: bigint): string {
  let amount = size;
  let power = 0;
  while (amount > 0n && amount % 1024n === 0n && power < UNITS.length - 1) {
    amount /= 1024n;
    power++;
  }
  return `${amount}${UNITS[power]}`;
}

/** The request fields that identify a quota. */
export type QuotaId = { readonly prefix: string } | { readonly pattern: string };

export function idOf({ prefix = "", pattern }: Quota): QuotaId {
  return pattern ? { pattern } : { prefix };
}

export function nameOf({ prefix = "", pattern }: Quota): string {
  return visibleKey(pattern || prefix) || "all keys";
}

/** Returns the CLI option that names a quota. */
export function quotaOption(id: QuotaId): string {
  return "pattern" in id ? `--pattern=${quoted(id.pattern)}` : prefixOption(id.prefix);
}

/** Returns the used share of a limit, which is 0 without a limit. */
function shareOf(used: bigint, max: bigint | undefined): number {
  if (max === undefined) {
    return 0;
  }
  return max === 0n ? 1 : Number(used) / Number(max);
}

/** Returns the used share of the nearer limit. */
export function fillOf({ quota, bytes, keys }: TenantUsage): number {
  return Math.max(shareOf(bytes, quota?.maxBytes), shareOf(keys, quota?.maxKeys));
}

export interface Ranking {
  /** The fullest tenants, starting with those that have reached a limit. */
  tenants: TenantUsage[];
  total: number;
  full: number;
  /** False if there are more tenants than were read. */
  complete: boolean;
}

/** The API lists tenants in prefix order, so finding the fullest takes every page. */
export async function rankTenants(
  list: (pageToken: string) => Promise<ListTenantsResponse>,
): Promise<Ranking> {
  const ranking: Ranking = { tenants: [], total: 0, full: 0, complete: false };
  let pageToken = "";

  for (let page = 0; page < PAGES_MAX && !ranking.complete; page++) {
    const { tenants, nextPageToken } = await list(pageToken);
    ranking.total += tenants.length;
    ranking.full += tenants.filter(({ full }) => full).length;
    ranking.tenants = [...ranking.tenants, ...tenants]
      .sort((left, right) => Number(right.full) - Number(left.full) || fillOf(right) - fillOf(left))
      .slice(0, TENANTS_SHOWN);

    pageToken = nextPageToken;
    ranking.complete = pageToken === "";
  }
  return ranking;
}
