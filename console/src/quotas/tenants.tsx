// The tenants that have a quota, fullest first.

import { Search } from "lucide";
import { useLayoutEffect, useState } from "preact/hooks";

import type { Quota, TenantUsage } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { usageService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { type Loaded, usePolled } from "../load.js";
import { address, go, type Route } from "../route.js";
import type { Session } from "../session.js";
import { bytes, count, several, visibleKey } from "../text.js";
import {
  Badge,
  Button,
  Card,
  Empty,
  Loading,
  Meter,
  Notice,
  Table,
  useKeyInput,
} from "../ui/index.js";
import { FILLING, fillOf, type Ranking, rankTenants } from "./model.js";
import "../usage/usage.css";

/** Long, because each page reads from every shard. */
const POLL_MS = 10_000;
const PAGE_TENANTS = 10_000;
const NAMES_MAX = 5;

const tenantName = ({ prefix }: TenantUsage): string => visibleKey(prefix) || "all keys";

/** Also reloads when a quota becomes ready. The value stays undefined while there are no quotas. */
export function useTenants(
  prefix: string,
  quotas: readonly Quota[],
  session: Session,
): Loaded<Ranking | undefined> {
  const ready = quotas.filter((quota) => quota.ready).length;
  return usePolled(
    async (signal) => {
      const call = { signal, timeoutMs: TIMEOUT_MS };
      const list = (pageToken: string) =>
        usageService.listTenants({ prefix, pageToken, limit: PAGE_TENANTS }, call);
      return quotas.length > 0 ? rankTenants(list) : undefined;
    },
    POLL_MS,
    [prefix, quotas.length > 0, ready, session],
  );
}

/** Opens the purge of a tenant's history. False for users who are not administrators. */
type OnPurge = ((prefix: string) => void) | false;

function PurgeButton({ tenant, onPurge }: { tenant: TenantUsage; onPurge: OnPurge }) {
  return onPurge && tenant.historyBytes > 0n ? (
    <Button
      small
      label={`Purge history of ${tenantName(tenant)}`}
      onClick={() => onPurge(tenant.prefix)}
    >
      Purge history…
    </Button>
  ) : null;
}

export function FullNotice({
  ranking: { tenants, full },
  onPurge,
}: {
  ranking: Ranking;
  onPurge: OnPurge;
}) {
  if (full === 0) {
    return null;
  }

  const named = tenants.slice(0, Math.min(full, NAMES_MAX));
  const withHistory = named.filter(
    ({ quota, bytes, historyBytes }) =>
      historyBytes > 0n && quota?.maxBytes !== undefined && bytes >= quota.maxBytes,
  );
  return (
    <Notice tone="bad">
      <p>
        <strong>
          {several(full, "tenant")} {full === 1 ? "is" : "are"} full:
        </strong>{" "}
        <code>{named.map(tenantName).join(", ")}</code>
        {full > NAMES_MAX && ` and ${count(full - NAMES_MAX)} more`}
      </p>
      <p>Writes that add data fail until data is deleted or the limit is raised.</p>
      {withHistory.map((tenant) => (
        <p key={tenant.prefix}>
          <code>{tenantName(tenant)}</code> uses {bytes(tenant.bytes)}, of which{" "}
          <strong>{bytes(tenant.historyBytes)} is history</strong>.{" "}
          <PurgeButton tenant={tenant} onPurge={onPurge} />
        </p>
      ))}
      {withHistory.length > 0 && (
        <p>Deleting documents frees no history. Only an administrator can purge it.</p>
      )}
    </Notice>
  );
}

interface TenantsProps {
  readonly route: Route;
  readonly ranking: Loaded<Ranking | undefined>;
  /** Opens the form for a quota on one tenant's prefix. */
  readonly onLimit: ((quota: Quota) => void) | false;
  readonly onPurge: OnPurge;
}

export function Tenants({ route, ranking: { value, failure }, onLimit, onPurge }: TenantsProps) {
  const amounts = ["Size", "Keys", "Indexes", "History"].map((label) => ({ label, numeric: true }));
  return (
    <>
      {value?.complete === false && (
        <Notice tone="warn">
          Only the first {several(value.total, "tenant")} were read, so others may be full. Search
          for a longer prefix.
        </Notice>
      )}
      <Card
        title="Tenants"
        description={value && summaryOf(value)}
        actions={<TenantSearch route={route} />}
      >
        {!value && !failure && <Loading />}
        {value?.total === 0 && <Empty title="No tenants with data were found" />}
        {value && value.total > 0 && (
          <Table
            label="Tenants"
            heads={[
              "Tenant",
              { label: "Used", sort: "descending" },
              ...amounts,
              onLimit && { label: "Actions", hidden: true },
            ]}
          >
            {value.tenants.map((tenant) => (
              <Row key={tenant.prefix} tenant={tenant} onLimit={onLimit} onPurge={onPurge} />
            ))}
          </Table>
        )}
      </Card>
    </>
  );
}

function summaryOf({ tenants, total }: Ranking): string {
  const part = tenants.length < total ? `The fullest ${tenants.length} of ` : "";
  return `${part}${several(total, "tenant")}. Sizes include indexes and history.`;
}

function TenantSearch({ route }: { route: Route }) {
  const applied = route.field("prefix");
  const [prefix, setPrefix] = useState(applied);
  const input = useKeyInput(prefix, setPrefix);
  useLayoutEffect(() => setPrefix(applied), [applied]);
  return (
    <form
      class="row"
      onSubmit={(event) => {
        event.preventDefault();
        go(route.with({ prefix }));
      }}
    >
      <input
        {...input}
        aria-label="Tenant starts with"
        placeholder="Tenant starts with"
        autocapitalize="off"
        spellcheck={false}
      />
      <Button type="submit" icon={Search} label="Search" />
    </form>
  );
}

function Row({
  tenant,
  onLimit,
  onPurge,
}: Pick<TenantsProps, "onLimit" | "onPurge"> & { tenant: TenantUsage }) {
  const { prefix, quota, full } = tenant;
  const name = tenantName(tenant);
  const fill = fillOf(tenant);
  const tone = full ? "bad" : fill >= FILLING ? "warn" : undefined;
  return (
    <tr>
      <th scope="row" class="wrap">
        <a class="mono" href={address("usage", { prefix, delimiter: quota?.delimiter ?? "" })}>
          {name}
        </a>{" "}
        {tone && <Badge tone={tone}>{full ? "Full" : "Filling"}</Badge>}
      </th>
      <td>
        <div class="usage-bar">
          <Meter label="Share of the nearer limit" value={fill} tone={tone} />
          <span class="num">{count(Math.round(100 * fill))}%</span>
        </div>
      </td>
      <td class="num">
        {bytes(tenant.bytes)}
        {quota?.maxBytes !== undefined && <small> of {bytes(quota.maxBytes)}</small>}
      </td>
      <td class="num">
        {count(Number(tenant.keys))}
        {quota?.maxKeys !== undefined && <small> of {count(Number(quota.maxKeys))}</small>}
      </td>
      <td class="num">{bytes(tenant.indexBytes)}</td>
      <td class="num">{bytes(tenant.historyBytes)}</td>
      {onLimit && quota && (
        <td class="num">
          <PurgeButton tenant={tenant} onPurge={onPurge} />{" "}
          <Button
            small
            label={`Set limits for ${name}`}
            onClick={() => onLimit({ ...quota, prefix, pattern: "" })}
          >
            Set limits
          </Button>
        </td>
      )}
    </tr>
  );
}
