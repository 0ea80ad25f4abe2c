// The newest changes below a prefix, or the keys that were deleted there.

import { History } from "lucide";
import { useLayoutEffect, useState } from "preact/hooks";

import type { KeyVersion } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { historyService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { useLoaded } from "../load.js";
import { go, type Route } from "../route.js";
import type { Session } from "../session.js";
import { useStore } from "../store.js";
import { count, seconds, visibleKey } from "../text.js";
import { Button, Card, Empty, Failure, Field, Loading, Notice, Table } from "../ui/index.js";
import { Input } from "../ui/input.js";
import { KeyCell, VERSION_HEADS, VersionCells } from "./cells.js";
import type { Catalog } from "./coverage.js";
import { newestChanges, versionBefore } from "./model.js";
import { historyScopes } from "./policy.js";
import { RollbackDialog, type RollbackIntent } from "./rollback.js";
import { historyEdits } from "./versions.js";

const PAGE_VERSIONS = 1_000;
const PERIODS = new Map([
  ["1h", "Last hour"],
  ["1d", "Last 24 hours"],
  ["7d", "Last 7 days"],
  ["all", "Any time"],
]);

interface RecentProps {
  readonly deletedOnly: boolean;
  readonly catalog: Catalog;
  readonly route: Route;
  readonly session: Session;
}

export function Recent({ deletedOnly, catalog, route, session }: RecentProps) {
  const prefix = route.field("prefix");
  const period = PERIODS.has(route.field("since")) ? route.field("since") : "7d";
  const scopes = historyScopes(prefix, catalog.policies, session.read);
  const { value, failure, loading, again } = useLoaded(
    (signal) => {
      const age = seconds(period);
      const sinceMs = BigInt(age ? Date.now() - 1000 * age : 0);
      const query = { sinceMs, deletedOnly, omitValues: true, limit: PAGE_VERSIONS };
      return newestChanges(scopes, (prefix, pageToken) =>
        historyService.listVersions(
          { ...query, prefix, pageToken },
          { signal, timeoutMs: TIMEOUT_MS },
        ),
      );
    },
    [JSON.stringify(scopes), period, deletedOnly, useStore(historyEdits)],
  );

  const [typed, setTyped] = useState(prefix);
  useLayoutEffect(() => setTyped(prefix), [prefix]);
  const search = (event: Event): void => {
    event.preventDefault();
    go(route.with({ prefix: typed }));
    again();
  };

  const [restoring, setRestoring] = useState<RollbackIntent>();
  const action = (change: KeyVersion) => {
    const { key, version, deleted, timeMs } = change;
    const to = versionBefore(change);
    if (to === undefined) {
      return <span class="muted">No earlier value is kept</span>;
    }

    const intent = { name: key, to, seen: deleted ? 0n : version, beforeMs: timeMs - 1n };
    return (
      session.canWrite(key) && (
        <Button
          small
          label={
            deletedOnly
              ? `Restore ${visibleKey(key)}`
              : `Roll back version ${version} of ${visibleKey(key)}`
          }
          onClick={() => setRestoring(intent)}
        >
          {deletedOnly ? "Restore…" : "Roll back…"}
        </Button>
      )
    );
  };

  const noun = deletedOnly ? "deleted keys" : "changes";
  return (
    <>
      <form class="row history-query" onSubmit={search}>
        <Input label="Prefix" value={typed} onChange={setTyped} />
        <Field label="Period">
          <select
            value={period}
            onChange={({ currentTarget }) =>
              go(route.with({ prefix: typed, since: currentTarget.value }))
            }
          >
            {[...PERIODS].map(([id, label]) => (
              <option key={id} value={id}>
                {label}
              </option>
            ))}
          </select>
        </Field>
        <Button type="submit">{typed === prefix ? "Refresh" : "Search"}</Button>
      </form>
      <Failure error={failure} retry={again} />
      {loading && !value && <Loading />}
      {value?.complete === false && (
        <Notice tone="warn">
          Only the first keys were searched, so newer {noun} may be missing. Choose a longer prefix
          or a shorter period.
        </Notice>
      )}
      {value?.total === 0 && value.complete && (
        <Card>
          <Empty
            icon={History}
            title={
              scopes.length > 0
                ? `No ${noun} in this period`
                : "This prefix has no history that you may read"
            }
          />
        </Card>
      )}
      {value && value.total > 0 && (
        <Card>
          <Table
            label={`Newest ${noun}`}
            class="stacked"
            heads={["Key", "Version", ...VERSION_HEADS, { label: "Actions", hidden: true }]}
          >
            {value.changes.map((change) => (
              <tr key={`${change.version} ${change.key}`}>
                <KeyCell name={change.key} version={change.version} />
                <td>{String(change.version)}</td>
                <VersionCells version={change} />
                <td class="num">{action(change)}</td>
              </tr>
            ))}
          </Table>
        </Card>
      )}
      {value && value.total > value.changes.length && (
        <p class="muted small">
          These are the newest {value.changes.length} of {count(value.total)} {noun}. Choose a
          longer prefix to see older ones.
        </p>
      )}
      {restoring && <RollbackDialog {...restoring} onClose={() => setRestoring(undefined)} />}
    </>
  );
}
