// Groups of charts that share a history and a cursor.

import { useMemo, useState } from "preact/hooks";

import { parse, useHash } from "../route.js";
import { listed, span, timestamp } from "../text.js";
import { Failure, Loading } from "../ui/index.js";
import { Chart } from "./chart.js";
import { RangeTabs, SilentNotice } from "./controls.js";
import { rangeOf, type TimeRange, useHistory } from "./history.js";
import { COMPARED_PANELS, linesOf, type Panel, TOTAL_PANELS } from "./panels.js";
import { firstShown, type History, lateStarters, timesOf } from "./series.js";

export function ChartGrid({ history, panels }: { history: History; panels: readonly Panel[] }) {
  // The cursor is a time, so that it stays on its point when new points arrive.
  const [time, setTime] = useState<number>();
  const times = useMemo(() => timesOf(history).slice(firstShown(history)), [history]);
  const charts = useMemo(
    () => panels.map((panel) => ({ panel, lines: linesOf(history, panel) })),
    [history, panels],
  );
  const cursor = times.findIndex((start) => start + history.stepMs / 2 > (time ?? Infinity));
  return (
    <div class="chart-grid">
      {charts.map((chart) => (
        <Chart
          key={chart.panel.title}
          {...chart}
          times={times}
          cursor={cursor < 0 ? undefined : cursor}
          onCursor={(index) => setTime(times[index ?? -1])}
        />
      ))}
    </div>
  );
}

interface AllChartsProps {
  /** Empty for all nodes. */
  readonly node: string;
  readonly range: TimeRange;
  readonly compare: boolean;
}

export function AllCharts({ node, range, compare }: AllChartsProps) {
  const { value: history, failure, again } = useHistory(node, range);
  if (history === undefined) {
    return failure ? <Failure error={failure} retry={again} /> : <Loading />;
  }
  const first = firstShown(history);
  const late = lateStarters(history);
  return (
    <>
      <Failure error={failure} retry={again} />
      <SilentNotice
        silent={history.silent}
        what={node || compare ? "these charts" : "these totals"}
      />
      <p class="muted small">
        One point every {span(history.stepMs / 1000)}.{" "}
        {first > 1 &&
          `No data before ${timestamp(timesOf(history)[first] ?? 0)}, because a node's history begins when it starts.`}
        {late.length > 0 && ` Earlier points do not include ${listed(late)}, which started later.`}
      </p>
      <ChartGrid history={history} panels={compare ? COMPARED_PANELS : TOTAL_PANELS} />
    </>
  );
}

/** The charts on a node's page. */
export function NodeCharts({ node }: { node: string }) {
  const route = parse(useHash());
  return (
    <section class="stack">
      <div class="row">
        <h2 class="grow">Metrics</h2>
        <RangeTabs route={route} />
      </div>
      <AllCharts node={node} range={rangeOf(route.field("range"))} compare={false} />
    </section>
  );
}
