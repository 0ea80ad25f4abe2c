// The table of nodes with their current metrics. Nodes that are down or slow come first.

import { ChartLine } from "lucide";

import type { Node, NodeFigures } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { Swatch } from "../metrics/chart.js";
import { byName, strokeAt } from "../metrics/panels.js";
import { type History, type Metric, mean, median, recent, seriesOf } from "../metrics/series.js";
import { formatted, type Unit } from "../metrics/units.js";
import { address } from "../route.js";
import { bytes, several } from "../text.js";
import { Badge, Button, Card, NodeLink, NodeState, Table } from "../ui/index.js";
import { isAway } from "../verdict.js";
import type { Outlier } from "./outliers.js";

interface Column {
  readonly label: string;
  readonly metric: Metric;
  readonly unit: Unit;
}

const COLUMNS: readonly Column[] = [
  { label: "Requests/s", metric: "requests", unit: "rate" },
  { label: "p50", metric: "p50Seconds", unit: "seconds" },
  { label: "p99", metric: "p99Seconds", unit: "seconds" },
  { label: "Disk sync", metric: "syncP99Seconds", unit: "seconds" },
  { label: "Lag", metric: "lagEntries", unit: "entries" },
];
const NUMERIC_HEADS = ["Leader of", ...COLUMNS.map(({ label }) => label), "Disk free"].map(
  (label) => ({ label, numeric: true }),
);

interface NodeTableProps {
  readonly nodes: readonly Node[];
  readonly history: History | undefined;
  readonly figures: readonly NodeFigures[];
  readonly outliers: readonly Outlier[];
}

export function NodeTable({ nodes, history, figures, outliers }: NodeTableProps) {
  const urgency = ({ node, outliers }: RowProps) => (isAway(node) ? 2 : Math.sign(outliers.length));
  const rows = [...nodes]
    .sort((left, right) => byName(left.id, right.id))
    .map((node, index) => ({
      node,
      index,
      history,
      figures: figures.find(({ id }) => id === node.id),
      outliers: outliers.filter((outlier) => outlier.node === node.id),
    }))
    .sort((left, right) => urgency(right) - urgency(left));
  const [text, view] = nodes.length > 1 ? ["Compare nodes", "nodes"] : ["All charts", ""];
  return (
    <Card
      title="Nodes"
      actions={
        <Button small icon={ChartLine} href={address("metrics", { view })}>
          {text}
        </Button>
      }
    >
      <Table label="Nodes" class="overview-nodes" heads={["Node", "State", ...NUMERIC_HEADS]}>
        {rows.map((row) => (
          <Row key={row.node.id} {...row} />
        ))}
      </Table>
    </Card>
  );
}

interface RowProps {
  readonly node: Node;
  /** The node's position in colour order. */
  readonly index: number;
  readonly history: History | undefined;
  readonly figures: NodeFigures | undefined;
  readonly outliers: readonly Outlier[];
}

function Row({ node, index, history, figures, outliers }: RowProps) {
  const current = ({ metric, unit }: Column): number | undefined => {
    if (history === undefined) {
      return undefined;
    }
    const points = recent(history, seriesOf(history, node.id), metric);
    return unit === "rate" ? mean(points) : median(points);
  };
  return (
    <tr>
      <th scope="row" title={node.address}>
        <span class="node-name">
          <Swatch {...strokeAt(index)} /> <NodeLink id={node.id} /> <small>{node.zone}</small>
        </span>
      </th>
      <td>
        <NodeState node={node} /> {outliers.length > 0 && <Badge tone="warn">slow</Badge>}
        {node.detail && <p class="muted small wrap">{node.detail}</p>}
      </td>
      <td class="num">{isAway(node) ? "–" : several(node.leaders, "shard")}</td>
      {COLUMNS.map((column) => {
        const outlier = outliers.find(({ metric }) => metric === column.metric);
        const text = formatted(outlier?.value ?? current(column), column.unit);
        return (
          <td key={column.metric} class="num">
            {outlier ? <mark>{text}</mark> : text}
          </td>
        );
      })}
      <td class="num">{figures?.diskTotalBytes ? bytes(figures.diskFreeBytes) : "–"}</td>
    </tr>
  );
}
