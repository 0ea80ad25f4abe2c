// The slowest calls of the last hour, on all nodes or on one.

import { CircleHelp, RefreshCw, Timer } from "lucide";
import { useState } from "preact/hooks";
import type { ListClusterSlowResponse, SlowCall } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { useLoaded } from "../load.js";
import { FAN_OUT_TIMEOUT_MS } from "../observed.js";
import { address, type Page } from "../route.js";
import { count, duration, timestamp, visible, visibleKey } from "../text.js";
import {
  Badge,
  Button,
  Card,
  CliHint,
  Empty,
  Failure,
  Loading,
  NodeLink,
  PageHeader,
  type PageProps,
  Popover,
  Table,
} from "../ui/index.js";
import { NodeSelect, SilentNotice } from "./controls.js";
import { StageBar, StageLegend } from "./stages.js";

const PAGE_ROWS = 50;
/** The operations whose key is a prefix or a start key. */
const RANGE_OPS = new Set([
  "range",
  "scan",
  "count",
  "query",
  "aggregate",
  "get_usage",
  "delete_range",
]);

type Call = SlowCall & { readonly node?: string };

export function SlowCallsPage({ route, view }: PageProps) {
  const node = route.field("node");
  const { value, failure, loading, again } = useLoaded(
    (signal) => admin.listClusterSlow({ node }, { signal, timeoutMs: FAN_OUT_TIMEOUT_MS }),
    [node],
  );
  return (
    <>
      <PageHeader
        title="Slow calls"
        description="The slowest calls of the last hour."
        actions={
          <>
            <Popover variant="ghost" icon={CircleHelp} text="Stages of a write">
              <StageLegend />
            </Popover>
            <NodeSelect route={route} view={view} />
            <Button icon={RefreshCw} busy={loading} onClick={again}>
              Refresh
            </Button>
          </>
        }
      />
      <Failure error={failure} />
      {value ? <Results key={node} response={value} /> : !failure && <Loading />}
      <CliHint command="slow" />
    </>
  );
}

function Results({ response: { nodes, silent } }: { response: ListClusterSlowResponse }) {
  const [rows, setRows] = useState(PAGE_ROWS);
  const calls = nodes
    .flatMap(({ node, calls }) => calls.map((call) => ({ ...call, node })))
    .sort((left, right) => right.seconds - left.seconds);
  return (
    <>
      <SilentNotice silent={silent} what="this list" />
      {nodes.length > 0 && (
        <Card>
          <SlowCallsTable calls={calls.slice(0, rows)} />
        </Card>
      )}
      {calls.length > rows && (
        <div class="row">
          <Button onClick={() => setRows(rows + PAGE_ROWS)}>Show more</Button>
          <small>
            {count(rows)} of {count(calls.length)} calls
          </small>
        </div>
      )}
    </>
  );
}

export function SlowCallsTable({ calls }: { calls: readonly Call[] }) {
  if (calls.length === 0) {
    return <Empty icon={Timer} title="No slow calls in the last hour" />;
  }
  const hasNodes = calls.some(({ node }) => node);
  const hasUsers = calls.some(({ user }) => user);
  return (
    <Table
      label="Slowest calls"
      class="slow-calls"
      heads={[
        "Time",
        hasNodes && "Node",
        hasUsers && "User",
        "Call",
        "Key",
        { label: "Duration", numeric: true },
        "Longest stage",
      ]}
    >
      {calls.map(({ node, user, op, key, moreKeys, beganMs, seconds, stages, reason }) => (
        <tr key={`${node} ${beganMs} ${key} ${seconds}`}>
          <td class="muted">{timestamp(Number(beganMs))}</td>
          {node && (
            <td>
              <span class="node-name">
                <NodeLink id={node} />
              </span>
            </td>
          )}
          {hasUsers && <td class="truncate">{visible(user) || "–"}</td>}
          <th scope="row">{op.replaceAll("_", " ")}</th>
          <td class="wrap slow-key">
            <KeyLink op={op} name={key} />{" "}
            {moreKeys > 0 && <small>and {count(moreKeys)} more</small>}{" "}
            {reason && <Badge tone="bad">{reason}</Badge>}
          </td>
          <td class="num">{duration(seconds)}</td>
          <td>{stages ? <StageBar stages={stages} total={seconds} /> : "–"}</td>
        </tr>
      ))}
    </Table>
  );
}

/** Links to a document. A range, or a key that the node has truncated, links to its prefix. */
function KeyLink({ op, name }: { op: string; name: string }) {
  if (name === "") {
    return null;
  }
  const logged = name.replace(/…$/, "");
  const [page, field]: [Page, string] =
    RANGE_OPS.has(op) || logged !== name ? ["keys", "prefix"] : ["document", "key"];
  return (
    <a class="mono" href={address(page, { [field]: logged })}>
      {visibleKey(name)}
    </a>
  );
}
