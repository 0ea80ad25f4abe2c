// The overview page: the cluster's health, its recent load, and its nodes.

import { useMemo } from "preact/hooks";

import { ChartGrid } from "../metrics/charts.js";
import { SilentNotice } from "../metrics/controls.js";
import { RANGES, useHistory } from "../metrics/history.js";
import { CLUSTER_OVERVIEW, STANDALONE_OVERVIEW } from "../metrics/panels.js";
import { useObserved } from "../observed.js";
import { timestamp } from "../text.js";
import { Moves } from "../topology/moves.js";
import { ReshardingCard } from "../topology/resharding.js";
import { SplitCountdown } from "../topology/split.js";
import { CliHint, Failure, Loading, PageHeader, type PageProps } from "../ui/index.js";
import { isAway, withAlarms, withSlowNodes } from "../verdict.js";
import { Banner, Warnings } from "./banner.js";
import { Encryption } from "./encryption.js";
import { EtcdMode } from "./etcd.js";
import { NodeTable } from "./nodes.js";
import { evidenceOf, outliersOf } from "./outliers.js";
import { useSlowResponders } from "./probes.js";
import { Tiles } from "./tiles.js";
import "./overview.css";

export function OverviewPage({ view, session }: PageProps) {
  const { cluster, verdict, since, failure, heard } = view;
  const observed = useObserved();
  const polled = useHistory("", RANGES[0]);
  // The charts keep a stale history, because their axes show its age. Current values do not.
  const history = polled.failure ? undefined : polled.value;
  const candidates = useMemo(() => (history ? outliersOf(history) : []), [history]);
  const responders = useSlowResponders(history, cluster?.status.node);
  if (cluster === undefined || verdict === undefined) {
    return (
      <>
        <PageHeader title="Overview" />
        {!failure && <Loading />}
      </>
    );
  }
  const alarms = observed?.alarms ?? [];
  // A node that is down lags too, but is already reported as down.
  const outliers = [...candidates, ...responders].filter((outlier) =>
    cluster.nodes.some((node) => node.id === outlier.node && !isAway(node)),
  );
  return (
    <>
      {failure ? (
        <PageHeader title={`The cluster at ${timestamp(heard)}`} />
      ) : (
        <Banner
          verdict={withSlowNodes(withAlarms(verdict, alarms), evidenceOf(outliers))}
          session={session}
          since={since}
        />
      )}
      <Warnings session={session} alarms={alarms} />
      <SplitCountdown view={view} session={session} />
      <ReshardingCard cluster={cluster} view={view} session={session} />
      <EtcdMode cluster={cluster} />
      <Tiles cluster={cluster} history={history} />
      {!failure && <Failure error={polled.failure} retry={polled.again} />}
      <SilentNotice silent={history?.silent ?? []} what="the rates and latencies" />
      {polled.value ? (
        <ChartGrid
          history={polled.value}
          panels={cluster.nodes.length > 1 ? CLUSTER_OVERVIEW : STANDALONE_OVERVIEW}
        />
      ) : (
        !polled.failure && <Loading label="Loading charts" />
      )}
      <NodeTable
        nodes={cluster.nodes}
        history={history}
        figures={observed?.nodes ?? []}
        outliers={outliers}
      />
      <Encryption />
      <Moves shards={cluster.shards} />
      <CliHint command="node list" />
    </>
  );
}
