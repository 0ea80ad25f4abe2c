// Synthetic metrics histories, for states that would take an hour or 50 nodes to produce.

import { create, type DescMessage, type MessageShape, toBinary } from "@bufbuild/protobuf";
import type { Page } from "playwright-core";

import { GetMetricsHistoryResponseSchema } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { type History, sum } from "../../src/metrics/series.js";

export const POINTS = 75;
const HEALTHY = {
  reads: 300,
  writes: 100,
  errors: 0,
  p50Seconds: 0.001,
  p99Seconds: 0.008,
  syncP99Seconds: 0.002,
  lagEntries: 1,
  stallSeconds: 0.001,
  diskUsedBytes: 3e9,
  diskFreeBytes: 8e10,
  memoryBytes: 4e8,
};

/** How a node differs from a healthy node: a constant, or a function of the point's index. */
export type Profile = Partial<Record<keyof typeof HEALTHY, number | ((index: number) => number)>>;

function seriesFor(profile: Profile) {
  return Object.fromEntries(
    Object.entries({ ...HEALTHY, ...profile }).map(([metric, value]) => [
      metric,
      Array.from({ length: POINTS }, (_, index) =>
        typeof value === "number" ? value : value(index),
      ),
    ]),
  );
}

/** Returns five minutes of n1, n2 and so on. The cluster's series are n1's, with all writes. */
export function historyOf(profiles: readonly Profile[], silent: string[] = []): History {
  const nodes = profiles.map((profile, index) => ({
    id: `n${index + 1}`,
    series: seriesFor(profile),
  }));
  const writes = (index: number) => sum(nodes.map(({ series }) => series.writes?.[index] ?? 0));
  return create(GetMetricsHistoryResponseSchema, {
    startMs: BigInt(Date.UTC(2026, 0, 1, 12)),
    stepMs: 4_000,
    points: POINTS,
    cluster: seriesFor({ ...profiles[0], writes }),
    nodes: nodes.filter(({ id }) => !silent.includes(id)),
    silent: silent.map((id) => ({ id, reason: "no response" })),
  });
}

function frame(flags: number, payload: Uint8Array): Buffer {
  const header = Buffer.of(flags, 0, 0, 0, 0);
  header.writeUInt32BE(payload.length, 1);
  return Buffer.concat([header, payload]);
}

/** Makes the RPC with this response type return `message`, and reloads the page. */
export async function stub<T extends DescMessage>(
  page: Page,
  schema: T,
  message: MessageShape<T>,
): Promise<void> {
  const body = Buffer.concat([
    frame(0, toBinary(schema, message)),
    frame(0x80, Buffer.from("grpc-status: 0\r\n")),
  ]);
  await page.route(`**/${schema.name.replace(/Response$/, "")}`, (route) =>
    route.fulfill({ contentType: "application/grpc-web+proto", body }),
  );
  await page.reload();
}
