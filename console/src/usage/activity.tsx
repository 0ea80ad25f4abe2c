// The Activity page: the busiest keys and users, from samples of recent requests.

import { EyeOff, Flame, Pause } from "lucide";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import type { Activity } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { usageService } from "../api.js";
import { TIMEOUT_MS } from "../browse/source.js";
import { usePolled } from "../load.js";
import { NodeSelect } from "../metrics/controls.js";
import { keyCommand } from "../notation.js";
import { address } from "../route.js";
import { bytes, count, listed, quoted, span, visible, visibleKey } from "../text.js";
import {
  Badge,
  Button,
  Card,
  CliHint,
  Empty,
  Failure,
  Loading,
  Meter,
  Notice,
  PageHeader,
  type PageProps,
  Table,
} from "../ui/index.js";
import "./usage.css";

const POLL_MS = 3_000;
const ROWS = 20;

const rateOf = (row: Activity): number => row.readsPerSecond + row.writesPerSecond;

export function ActivityPage({ route, view, session }: PageProps) {
  const node = route.field("node");
  const [paused, setPaused] = useState(false);
  const { value, failure, again } = usePolled(
    (signal) => usageService.getActivity({ node, limit: ROWS }, { signal, timeoutMs: TIMEOUT_MS }),
    paused ? undefined : POLL_MS,
    [node, session],
  );

  const period = value ? ` of the last ${span(value.windowSeconds)}` : "";
  return (
    <>
      <PageHeader
        title="Activity"
        description={`Request rates, estimated from samples${period}.`}
        actions={
          <>
            <NodeSelect route={route} view={view} />
            <Button icon={Pause} aria-pressed={paused} onClick={() => setPaused(!paused)}>
              Pause
            </Button>
          </>
        }
      />
      <Failure error={failure} retry={again} />
      {!value && !failure && <Loading />}
      {value && value.silentNodes.length > 0 && (
        <Notice tone="warn">
          The rates omit {listed(value.silentNodes)}, which did not respond.
        </Notice>
      )}
      {value && (
        <>
          <Ranking title="Busiest users" column="User" rows={value.users} nameOf={userName} />
          <Ranking title="Busiest keys" column="Key or prefix" rows={value.keys} nameOf={keyName} />
        </>
      )}
      <CliHint
        command={`${keyCommand("activity")} --limit=${ROWS}${node && ` --node=${quoted(node)}`}`}
      />
    </>
  );
}

function userName({ name }: Activity): ComponentChildren {
  return visible(name) || <span class="muted">No user</span>;
}

/** Links to a prefix, because a range counts for its prefix and the node truncates long keys. */
function keyName({ name, hidden }: Activity): ComponentChildren {
  if (hidden) {
    return <Badge icon={EyeOff}>Hidden: no read permission</Badge>;
  }
  return (
    <a class={name && "mono"} href={address("keys", { prefix: name.replace(/…$/, "") })}>
      {visibleKey(name) || "All keys"}
    </a>
  );
}

interface RankingProps {
  readonly title: string;
  readonly column: string;
  readonly rows: readonly Activity[];
  nameOf(row: Activity): ComponentChildren;
}

function Ranking({ title, column, rows, nameOf }: RankingProps) {
  if (rows.length === 0) {
    return (
      <Card title={title}>
        <Empty icon={Flame} title="No recent requests were sampled" />
      </Card>
    );
  }

  const highest = Math.max(...rows.map(rateOf));
  const rates = ["Reads/s", "Writes/s", "Written/s"].map((label) => ({ label, numeric: true }));
  return (
    <Card title={title}>
      <Table
        label={title}
        heads={[
          { label: column, class: "usage-share" },
          { label: "Requests/s", sort: "descending" },
          ...rates,
        ]}
      >
        {rows.map((row, position) => (
          <tr key={row.hidden ? position : `name ${row.name}`}>
            <th scope="row" class="wrap">
              {nameOf(row)}
            </th>
            <td>
              <div class="usage-bar">
                <Meter label="Share of the highest rate" value={rateOf(row)} max={highest} />
                <span class="num">{count(rateOf(row))}</span>
              </div>
            </td>
            <td class="num">{count(row.readsPerSecond)}</td>
            <td class="num">{count(row.writesPerSecond)}</td>
            <td class="num">{bytes(row.writtenBytesPerSecond)}</td>
          </tr>
        ))}
      </Table>
    </Card>
  );
}
