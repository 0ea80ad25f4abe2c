// The metrics page: charts of the cluster, of all nodes compared, or of one node.

import { go } from "../route.js";
import { visible } from "../text.js";
import { PageHeader, type PageProps, Tabs } from "../ui/index.js";
import { AllCharts } from "./charts.js";
import { NodeSelect, RangeTabs } from "./controls.js";
import { rangeOf } from "./history.js";

const VIEWS = [
  { id: "", label: "Cluster" },
  { id: "nodes", label: "Compare nodes" },
];

export function MetricsPage({ route, view }: PageProps) {
  const node = route.field("node");
  const compare = node === "" && route.field("view") === "nodes";
  return (
    <>
      <PageHeader
        title={node ? `Metrics of ${visible(node)}` : "Metrics"}
        actions={
          <>
            {node === "" && (view.cluster?.nodes.length ?? 0) > 1 && (
              <Tabs
                label="View"
                tabs={VIEWS}
                current={compare ? "nodes" : ""}
                onSelect={(id) => go(route.with({ view: id }), true)}
              />
            )}
            <NodeSelect route={route} view={view} />
            <RangeTabs route={route} />
          </>
        }
      />
      <AllCharts node={node} range={rangeOf(route.field("range"))} compare={compare} />
    </>
  );
}
