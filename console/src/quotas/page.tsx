// The Quotas page: the quotas, and how full their tenants are.

import { Gauge, Plus } from "lucide";
import { useState } from "preact/hooks";

import type { Quota } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { usageService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { PurgeDialog } from "../key-history/purge.js";
import { usePolled } from "../load.js";
import { bytes, count } from "../text.js";
import {
  Badge,
  Button,
  Card,
  CliHint,
  Empty,
  Failure,
  Loading,
  PageHeader,
  type PageProps,
  Table,
} from "../ui/index.js";
import { DeleteQuotaDialog, QuotaDialog } from "./form.js";
import { idOf, nameOf, quotaOption } from "./model.js";
import { FullNotice, Tenants, useTenants } from "./tenants.js";

const POLL_MS = 3_000;

type Action =
  | { kind: "set"; quota?: Quota }
  | { kind: "delete"; quota: Quota }
  | { kind: "purge"; prefix: string };

export function QuotasPage({ route, session }: PageProps) {
  const { admin } = session;
  const { value, failure, again } = usePolled(
    (signal) => usageService.listQuotas({}, { signal, timeoutMs: TIMEOUT_MS }),
    POLL_MS,
    [session],
  );
  const quotas = value?.quotas ?? [];
  const tenants = useTenants(route.field("prefix"), quotas, session);

  const [action, setAction] = useState<Action | undefined>(undefined);
  const close = (): void => {
    setAction(undefined);
    again();
    tenants.again();
  };
  const onPurge = admin && ((prefix: string): void => setAction({ kind: "purge", prefix }));
  return (
    <>
      <PageHeader
        title="Quotas"
        description={
          admin
            ? "A quota limits each tenant's bytes and keys."
            : "The quotas on your keys. Only administrators change quotas."
        }
        actions={
          admin &&
          value && (
            <Button variant="primary" icon={Plus} onClick={() => setAction({ kind: "set" })}>
              New quota
            </Button>
          )
        }
      />
      <Failure error={failure ?? tenants.failure} />
      {!value && !failure && <Loading />}
      {value && quotas.length === 0 && (
        <Card>
          <Empty icon={Gauge} title="No quotas">
            Without a quota, one tenant can fill the disks.
          </Empty>
        </Card>
      )}
      {quotas.length > 0 && (
        <>
          {tenants.value && <FullNotice ranking={tenants.value} onPurge={onPurge} />}
          <QuotaTable quotas={quotas} onAction={admin && setAction} />
          <Tenants
            route={route}
            ranking={tenants}
            onPurge={onPurge}
            onLimit={admin && ((quota) => setAction({ kind: "set", quota }))}
          />
        </>
      )}
      <CliHint command={quotas.length > 0 ? "quota tenants" : "quota list"} />
      {action?.kind === "set" && (
        <QuotaDialog quota={action.quota} quotas={quotas} onClose={close} />
      )}
      {action?.kind === "delete" && <DeleteQuotaDialog quota={action.quota} onClose={close} />}
      {action?.kind === "purge" && <PurgeDialog prefix={action.prefix} onClose={close} />}
    </>
  );
}

interface TableProps {
  readonly quotas: readonly Quota[];
  readonly onAction: ((action: Action) => void) | false;
}

function QuotaTable({ quotas, onAction }: TableProps) {
  return (
    <Card>
      <Table
        label="Quotas"
        heads={[
          "Keys",
          "Applies to",
          { label: "Size limit", numeric: true },
          { label: "Key limit", numeric: true },
          "State",
          onAction && { label: "Actions", hidden: true },
        ]}
      >
        {quotas.map((quota) => (
          <tr key={quotaOption(idOf(quota))}>
            <th scope="row" class="mono wrap">
              {nameOf(quota)}
            </th>
            <td>
              {quota.pattern ? "Each match" : "The prefix"}
              {quota.prefix?.includes("*") && <div class="warn small">* is not a wildcard</div>}
            </td>
            <td class="num">{quota.maxBytes === undefined ? "–" : bytes(quota.maxBytes)}</td>
            <td class="num">{quota.maxKeys === undefined ? "–" : count(Number(quota.maxKeys))}</td>
            <td>
              <Badge dot tone={quota.ready ? "good" : "info"}>
                {quota.ready ? "Ready" : "Counting keys"}
              </Badge>
            </td>
            {onAction && (
              <td class="num">
                <Button
                  small
                  label={`Change the quota for ${nameOf(quota)}`}
                  onClick={() => onAction({ kind: "set", quota })}
                >
                  Change
                </Button>{" "}
                <Button
                  small
                  label={`Delete the quota for ${nameOf(quota)}`}
                  onClick={() => onAction({ kind: "delete", quota })}
                >
                  Delete
                </Button>
              </td>
            )}
          </tr>
        ))}
      </Table>
    </Card>
  );
}
