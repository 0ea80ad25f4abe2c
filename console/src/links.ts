// Interprets the nodes' reports of their network links. Contains no UI code.

import type { NodeHealth } from "../gen/kvstore/admin/v1/admin_pb.js";

/** A node and, if it has reported them, its links. */
type Reporter = Pick<NodeHealth, "id"> & Partial<Pick<NodeHealth, "links">>;

export interface BadLink {
  readonly ends: readonly string[];
  readonly state: string;
}

/** The bad states, with the worst last. */
const BAD_STATES = ["slow", "flapping", "down"];

/** Returns the nodes that some node other than `observer` reaches. */
export function reachedByOthers(nodes: readonly Reporter[], observer: string): Set<string> {
  const links = nodes.flatMap(({ id, links = [] }) => (id === observer ? [] : links));
  return new Set(links.filter(({ state }) => state !== "down").map(({ peer }) => peer));
}

/** Returns each bad link between `nodes` once, with the worse state that its two ends report. */
export function badLinks(nodes: readonly Reporter[]): BadLink[] {
  const ids = new Set(nodes.map(({ id }) => id));
  const reports = nodes.flatMap(({ id, links = [] }) =>
    links
      .filter(({ peer, state }) => state !== "up" && ids.has(peer))
      .map(({ peer, state }) => ({ ends: [id, peer].sort(), state })),
  );

  reports.sort((left, right) => BAD_STATES.indexOf(left.state) - BAD_STATES.indexOf(right.state));
  return [...new Map(reports.map((link) => [link.ends.join(" "), link])).values()];
}
