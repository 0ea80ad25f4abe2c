// The headline numbers of the cluster.

import { about, totalOf } from "../counts.js";
import {
  type History,
  type Metric,
  mean,
  median,
  RECENT_SECONDS,
  recent,
} from "../metrics/series.js";
import { formatted } from "../metrics/units.js";
import { useCounts } from "../observed.js";
import { bytes, count, several } from "../text.js";
import { Stat } from "../ui/index.js";
import { type Cluster, isAway } from "../verdict.js";

export function Tiles({
  cluster: { nodes, shards },
  history,
}: {
  cluster: Cluster;
  history: History | undefined;
}) {
  const total = totalOf(useCounts(shards));
  const points = (metric: Metric) => (history ? recent(history, history.cluster, metric) : []);
  const latency = (metric: Metric) => formatted(median(points(metric)), "seconds");
  const requests = mean(points("requests"));
  const errors = mean(points("errors"));
  const up = nodes.filter((node) => !isAway(node)).length;
  const period = `last ${RECENT_SECONDS} s`;
  return (
    <div class="stats">
      <Stat label="Requests/s" value={formatted(requests, "rate")} hint={period} />
      <Stat
        label="p99 latency"
        value={latency("p99Seconds")}
        hint={requests > 0 ? `p50 ${latency("p50Seconds")}` : period}
      />
      <Stat
        label="Errors/s"
        value={formatted(errors, "rate")}
        tone={errors > 0 ? "bad" : undefined}
        hint={errors > 0 ? `${count((100 * errors) / requests)} % of requests` : period}
      />
      <Stat
        label="Documents"
        value={
          <>
            <small>{about(total)}</small>
            {count(total.keys)}
          </>
        }
        hint={about(total) + bytes(total.bytes)}
      />
      <Stat
        label="Nodes up"
        value={`${up} of ${nodes.length}`}
        tone={up < nodes.length ? "bad" : undefined}
        hint={several(shards.length, "shard")}
      />
    </div>
  );
}
