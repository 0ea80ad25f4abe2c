// The tables on a node's page: operations, engine statistics, slow calls and settings.

import type { OperationMetrics, StatusResponse } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { useLoaded } from "../load.js";
import { SlowCallsTable } from "../metrics/slow.js";
import { formatted } from "../metrics/units.js";
import { go, type Route } from "../route.js";
import { bytes, count, visible } from "../text.js";
import { Card, Empty, Failure, Loading, Notice, Table } from "../ui/index.js";
import { CALL } from "./parts.js";

const OPERATION_COLUMNS = ["Requests/s", "Errors/s", "p50", "p99", "Total since start"];

export function Operations({ operations }: { operations: readonly OperationMetrics[] }) {
  return (
    <Card title="Operations" description="Rates and latencies of the last 10 seconds">
      {operations.length === 0 ? (
        <p class="muted">This node has received no requests since it started.</p>
      ) : (
        <Table
          label="Operations"
          heads={["Operation", ...OPERATION_COLUMNS.map((label) => ({ label, numeric: true }))]}
        >
          {operations.map(({ op, calls, errors, p50Seconds, p99Seconds, total }) => (
            <tr key={op}>
              <th scope="row">{op.replaceAll("_", " ")}</th>
              <td class="num">{formatted(calls, "rate")}</td>
              <td class={errors > 0 ? "num bad" : "num"}>{formatted(errors, "rate")}</td>
              <td class="num">{formatted(p50Seconds, "seconds")}</td>
              <td class="num">{formatted(p99Seconds, "seconds")}</td>
              <td class="num">{count(total)}</td>
            </tr>
          ))}
        </Table>
      )}
    </Card>
  );
}

export function EngineStatistics({
  status: { engine, engineFigures },
}: {
  status: StatusResponse;
}) {
  const statistics = Object.entries(engineFigures).sort(([left], [right]) =>
    left.localeCompare(right),
  );
  return (
    <Card title={`Statistics of the ${engine} engine`}>
      {statistics.length === 0 ? (
        <Empty title="The engine reports no statistics" />
      ) : (
        <dl class="engine-statistics">
          {statistics.map(([name, value]) => (
            <div key={name}>
              <dt class="muted">{name.replaceAll("_", " ")}</dt>
              <dd class="num">{name.includes("bytes") ? bytes(value) : count(value)}</dd>
            </div>
          ))}
        </dl>
      )}
    </Card>
  );
}

export function SlowCalls({ node }: { node: string }) {
  const { value, failure, again } = useLoaded(
    (signal) => admin.listClusterSlow({ node }, { ...CALL, signal }),
    [node],
  );
  if (!value) {
    return failure ? <Failure error={failure} retry={again} /> : <Loading />;
  }
  return value.nodes[0] ? (
    <Card title="Slowest calls of the last hour">
      <SlowCallsTable calls={value.nodes[0].calls} />
    </Card>
  ) : (
    <Notice tone="warn">{value.silent[0]?.reason}</Notice>
  );
}

export function Settings({ node, route }: { node: string; route: Route }) {
  const {
    value: config,
    failure,
    again,
  } = useLoaded((signal) => admin.getNodeConfig({ id: node }, { ...CALL, signal }), [node]);
  if (!config) {
    return failure ? <Failure error={failure} retry={again} /> : <Loading />;
  }
  const search = route.field("search");
  const hideDefaults = route.field("defaults") === "hide";
  const words = search.toLowerCase().split(/\s+/);
  const matches = config.values
    .filter(({ origin }) => !hideDefaults || origin !== "default")
    .filter(({ key, value, origin }) =>
      words.every((word) => `${key} ${value} ${origin}`.toLowerCase().includes(word)),
    );
  return (
    <Card
      title="Settings"
      description={`${matches.length} of ${config.values.length}`}
      actions={
        <>
          <label class="check small">
            <input
              type="checkbox"
              checked={hideDefaults}
              onChange={() => go(route.with({ defaults: hideDefaults ? "" : "hide" }), true)}
            />
            Hide defaults
          </label>
          <input
            type="search"
            aria-label="Search settings"
            placeholder="Search settings"
            value={search}
            onInput={(event) => go(route.with({ search: event.currentTarget.value }), true)}
          />
        </>
      }
    >
      {matches.length === 0 ? (
        <Empty title="No settings match the search" />
      ) : (
        <Table label="Settings" heads={["Name", "Value", "Source"]}>
          {matches.map(({ key, value, origin }) => (
            <tr key={key}>
              <th scope="row" class="mono">
                {key}
              </th>
              <td class="mono wrap">{visible(value)}</td>
              <td class={origin === "default" ? "wrap muted" : "wrap"}>{origin}</td>
            </tr>
          ))}
        </Table>
      )}
    </Card>
  );
}
