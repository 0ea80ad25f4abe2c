// Unit tests of the health verdict, slow node detection, and the data behind the charts.

import assert from "node:assert/strict";
import { test } from "node:test";

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import {
  AlarmSchema,
  NodeSchema,
  PeerLinkSchema,
  ShardSchema,
  StatusResponseSchema,
} from "../gen/kvstore/admin/v1/admin_pb.js";
import { about, countsOf, totalOf } from "../src/counts.js";
import { COMPARED_PANELS, linesOf } from "../src/metrics/panels.js";
import { firstShown, isolated, lateStarters, latest } from "../src/metrics/series.js";
import { tickLabels, ticks, type Unit } from "../src/metrics/units.js";
import { evidenceOf, outliersOf, slowResponders } from "../src/overview/outliers.js";
import { type Cluster, judge, type Member, withAlarms, withSlowNodes } from "../src/verdict.js";
import { historyOf, POINTS, type Profile } from "./support/history.js";

/** A cluster of three nodes and two shards, in which the given nodes are down. */
function cluster(
  away: string[],
  leader = "n1",
  status: MessageInitShape<typeof StatusResponseSchema> = {},
): Cluster {
  const ids = ["n1", "n2", "n3"];
  return {
    nodes: ids.map((id) => create(NodeSchema, { id, state: away.includes(id) ? "down" : "up" })),
    shards: [0, 1].map((id) =>
      create(ShardSchema, { id, leader: id === 0 ? leader : "n1", replicas: ids, voters: ids }),
    ),
    status: create(StatusResponseSchema, { node: "n1", ready: true, writable: true, ...status }),
    settings: undefined,
  };
}

test("the verdict says what is wrong", () => {
  const cases: [Cluster, string, string][] = [
    [cluster([]), "well", "Healthy. All 3 nodes are up."],
    [cluster(["n2"]), "weak", "All documents can be read and written, but n2 is down."],
    [cluster(["n2"], "n2"), "broken", "About 50 % of the documents are unavailable."],
    [cluster(["n2", "n3"]), "broken", "No document can be read or written."],
    [cluster([], "n1", { writable: false }), "broken", "n1 is not accepting writes."],
    [
      cluster([], "n1", { ready: false, notReadyReason: "stopping" }),
      "broken",
      "n1 is not serving requests.",
    ],
  ];
  for (const [given, state, sentence] of cases) {
    const verdict = judge(given);
    assert.deepEqual([verdict.state, verdict.sentence], [state, sentence]);
    assert.equal(verdict.problems.length > 0, state !== "well");
  }
  assert.equal(judge(cluster([])).outlook, "Any one node can fail without loss of availability.");
  assert.match(judge(cluster(["n2"])).outlook, /one more node fails/);
});

test("the verdict names a bad link once, and no link to a node that is down", () => {
  const reported = [[{ peer: "n2", state: "down" }], [{ peer: "n1", state: "slow" }]];
  const problems = (base: Cluster) => {
    const nodes = base.nodes.map((node, index) => ({
      ...node,
      links: reported[index]?.map((link) => create(PeerLinkSchema, link)) ?? [],
    }));
    return judge({ ...base, nodes }).problems.map(({ what }) => what);
  };

  assert.deepEqual(problems(cluster([])), ["The link n1 ↔ n2 is down."]);
  assert.deepEqual(problems(cluster(["n2"])), ["n2 is not responding."]);
});

test("the verdict does not count on a node that is degraded, slow, or down while draining", () => {
  const judged = (id: string, change: Partial<Member>, leader = "n1") => {
    const base = cluster([], leader);
    return judge({
      ...base,
      nodes: base.nodes.map((it) => (it.id === id ? { ...it, ...change } : it)),
    });
  };
  const full = { degradationText: "its disk is full" };

  const { state, sentence, outlook, problems } = judged("n2", full);
  assert.deepEqual([state, sentence], ["weak", "All nodes are up, but n2 is degraded."]);
  assert.match(outlook, /one more node fails/);
  assert.equal(problems[0]?.what, "n2 is degraded, because its disk is full.");

  assert.equal(judged("n1", full, "").sentence, "n1, which serves this console, is degraded.");
  assert.match(
    judged("n2", { state: "draining", reachable: false }).outlook,
    /one more node fails/,
  );
  assert.equal(withSlowNodes(judge(cluster([])), new Map([["n2", "slow"]])).outlook, "");
  assert.equal(judged("n2", { cordoned: true }).state, "well");
});

test("an urgent alarm comes first, unless something is broken", () => {
  const alarm = (name: string, severity: string) =>
    create(AlarmSchema, {
      name,
      severity,
      text: "the disk is full",
      remedy: "make room",
      nodes: ["n2"],
    });
  const judged = (away: string[], ...alarms: [string, string][]) => {
    const verdict = withAlarms(
      judge(cluster(away)),
      alarms.map(([name, severity]) => alarm(name, severity)),
    );
    return [verdict.state, verdict.sentence, verdict.problems.length];
  };
  const well = ["well", "Healthy. All 3 nodes are up.", 0];
  assert.deepEqual(judged([], ["disk_filling", "warn"]), well);
  assert.deepEqual(judged([], ["at_risk", "page"]), well, "the verdict already covers this alarm");
  assert.deepEqual(judged([], ["disk_full", "page"]), ["weak", "n2: the disk is full.", 1]);
  const broken = ["broken", "No document can be read or written."];
  assert.deepEqual(judged(["n1", "n2"], ["disk_full", "page"]).slice(0, 2), broken);
});

test("a total is exact only if every shard was counted", () => {
  const estimate = { keys: 1, bytes: 10 };
  const exact = { keys: 2, bytes: 20, exact: true };
  const shown = [[exact, exact], [exact, estimate], [exact], undefined]
    .map((counted) => totalOf(countsOf([estimate, estimate], counted)))
    .map((total) => `${about(total)}${total.keys}, ${total.bytes}`);
  assert.deepEqual(shown, ["4, 40", "about 3, 30", "about 2, 20", "about 2, 20"]);
});

const IDLE = {
  reads: 0,
  writes: 0,
  p50Seconds: NaN,
  p99Seconds: NaN,
  syncP99Seconds: NaN,
  lagEntries: 0,
};

function slow(...profiles: Profile[]): string[] {
  return outliersOf(historyOf(profiles)).map(({ node, metric }) => `${node} ${metric}`);
}

test("a node stands out by latency, disk sync or lag", () => {
  const values = { p99Seconds: 0.2, p50Seconds: 0.03, syncP99Seconds: 0.08, lagEntries: 400 };
  for (const [metric, value] of Object.entries(values)) {
    const bad = { [metric]: value };
    assert.deepEqual(slow({}, bad, {}), [`n2 ${metric}`]);
    assert.deepEqual(slow(bad, {}, {}, bad, {}), [`n1 ${metric}`, `n4 ${metric}`]);
  }
  assert.deepEqual(slow({}, { writes: 105, p50Seconds: 0.03 }, {}), ["n2 p50Seconds"]);
});

test("ordinary differences mark no node as slow", () => {
  const high = { p50Seconds: 0.04, p99Seconds: 0.3 };
  const cases: Record<string, Profile[]> = {
    standalone: [high],
    idle: [IDLE, IDLE, IDLE],
    "evenly slow": [high, high, high],
    "only the leader has clients": [high, IDLE, IDLE],
    "the leader takes the writes": [{ ...high, reads: 0 }, { writes: 0 }, { writes: 0 }],
    "the leader takes the few writes": [
      { p99Seconds: 0.3, writes: 6 },
      { writes: 0 },
      { writes: 0 },
    ],
    "writes in flight": [{ writes: 20_000 }, { lagEntries: 200 }, {}],
    "few requests": [{ ...high, reads: 0.25, writes: 0 }, {}, {}],
    "a small difference": [{ p99Seconds: 0.03, syncP99Seconds: 0.01, lagEntries: 4 }, {}, {}],
    "a spike": [{ p99Seconds: (index) => (index >= POINTS - 2 ? 5 : 0.008) }, {}, {}],
    restarted: [{ reads: (index) => (index < POINTS - 2 ? NaN : 0), lagEntries: 900 }, {}, {}],
    recovered: [{ p99Seconds: (index) => (index < POINTS - 4 ? 5 : 0.008) }, {}, {}],
  };
  for (const [name, profiles] of Object.entries(cases)) {
    assert.deepEqual(slow(...profiles), [], name);
  }
});

test("repeated slow round trips mark a node, unless its peers have them too", () => {
  const [fast, spiky, stalling] = [
    [0, 0.01, 0, 0],
    [0, 2, 1, 0],
    [0.2, 0, 0.3, 0.15],
  ];
  const marked = (samples: Record<string, number[]>) =>
    slowResponders(new Map(Object.entries(samples))).map(({ node }) => node);
  assert.deepEqual(marked({ fast, spiky, stalling }), ["stalling"]);
  assert.deepEqual(marked({ stalling, other: stalling }), []);
});

test("the verdict names a slow node with its values, but an outage comes first", () => {
  const evidence = evidenceOf(outliersOf(historyOf([{}, {}, { p99Seconds: 0.2 }])));
  const { state, sentence, problems } = withSlowNodes(judge(cluster([])), evidence);
  assert.deepEqual(
    [state, sentence, problems[0]?.todo],
    [
      "weak",
      "All nodes are up, but n3 is slow.",
      "p99 latency is 200 ms, compared with 8 ms on other nodes.",
    ],
  );
  assert.match(withSlowNodes(judge(cluster(["n2"])), evidence).sentence, /n2 is down/);
});

test("an axis has round, distinct labels and covers its values", () => {
  const labels = (max: number, unit: Unit) => tickLabels(ticks(max, unit), unit);
  assert.deepEqual(labels(0, "entries"), ["0", "5", "10"]);
  assert.deepEqual(labels(0.0013, "seconds"), ["0", "0.5 ms", "1 ms", "1.5 ms"]);
  assert.deepEqual(labels(3e9, "bytes"), ["0", "1 GiB", "2 GiB", "3 GiB"]);
  for (const unit of ["rate", "seconds", "entries", "bytes"] as const) {
    for (let max = 1e-6; max < 1e14; max *= 1.37) {
      const values = ticks(max, unit);
      assert.ok(Math.max(...values) >= max && values.length <= 5, `${max} ${unit}`);
      assert.equal(new Set(labels(max, unit)).size, values.length);
    }
  }
});

test("gaps isolate points, end the latest value and shorten the time axis", () => {
  assert.deepEqual(isolated([1, NaN, 2, 3, NaN, 0, NaN, 4]), [0, 5, 7]);
  assert.deepEqual([latest([1, 2, NaN]), latest([1, NaN, NaN])], [2, NaN]);
  const startedAt = (first: number) =>
    firstShown(historyOf([{ reads: (index) => (index < first ? NaN : 0), lagEntries: NaN }]));
  assert.deepEqual([0, 30, 74].map(startedAt), [0, 30, 59]);
  assert.deepEqual(lateStarters(historyOf([{}, { reads: (index) => (index < 30 ? NaN : 0) }])), [
    "n2",
  ]);
});

test("a node keeps its colour when another node is silent or joins", () => {
  const colours = (nodes: number, silent: string[]) =>
    linesOf(historyOf(Array(nodes).fill({}), silent), COMPARED_PANELS[0] ?? assert.fail()).map(
      ({ label, colour }) => label + colour,
    );
  assert.deepEqual(colours(10, ["n2"]).slice(0, 9), colours(9, []));
});
