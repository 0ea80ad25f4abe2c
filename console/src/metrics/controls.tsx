// The selectors and notices that the metrics pages share.

import type { SilentNode } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { go, type Route } from "../route.js";
import { listed, visible } from "../text.js";
import { Notice, type PageProps, Tabs } from "../ui/index.js";
import { RANGES, rangeOf } from "./history.js";
import { byName } from "./panels.js";

/** Selects the URL's `range` field. */
export function RangeTabs({ route }: { route: Route }) {
  return (
    <Tabs
      label="Time range"
      tabs={RANGES}
      current={rangeOf(route.field("range")).id}
      onSelect={(range) => go(route.with({ range }), true)}
    />
  );
}

/** Selects the URL's `node` field. Renders nothing if there is no choice. */
export function NodeSelect({ route, view }: Pick<PageProps, "route" | "view">) {
  const node = route.field("node");
  const members = view.cluster?.nodes.map(({ id }) => id) ?? [];
  const ids = [...new Set([...members, node])].filter(Boolean).sort(byName);
  if (ids.length < 2) {
    return null;
  }
  return (
    <select
      aria-label="Node"
      value={node}
      onChange={({ currentTarget }) => go(route.with({ node: currentTarget.value }), true)}
    >
      <option value="">All nodes</option>
      {ids.map((id) => (
        <option key={id} value={id}>
          {visible(id)}
        </option>
      ))}
    </select>
  );
}

/** Names the nodes that are missing from `what`, and the reasons. */
export function SilentNotice({ silent, what }: { silent: readonly SilentNode[]; what: string }) {
  if (silent.length === 0) {
    return null;
  }
  const reasons = [...new Set(silent.map(({ reason }) => reason))];
  return (
    <Notice tone="warn">
      <details>
        <summary>
          {listed(silent.map(({ id }) => id).sort(byName))} {silent.length === 1 ? "is" : "are"}{" "}
          missing from {what}.
        </summary>
        {reasons.map((reason) => (
          <p key={reason} class="muted">
            {reason}
          </p>
        ))}
      </details>
    </Notice>
  );
}
