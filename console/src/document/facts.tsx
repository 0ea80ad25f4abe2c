// A document's version, size, expiry and placement.

import { Clock, HardDrive, History, Layers } from "lucide";
import { useMemo } from "preact/hooks";
import { type Entry, kvService } from "../api.js";
import { usePolled } from "../load.js";
import { etcdMode } from "../notation.js";
import { address } from "../route.js";
import type { Session } from "../session.js";
import { shardOf } from "../shard.js";
import { bytes, several } from "../text.js";
import { Icon, NodeLink } from "../ui/index.js";
import { describeExpiry } from "./expiry.js";
import { contentOf, sizeOf } from "./layout.js";

const RING_INTERVAL_MS = 5_000;

export function Facts({ entry, session }: { entry: Entry; session: Session }) {
  const content = contentOf(entry);
  const size = useMemo(() => sizeOf(content), [content]);
  return (
    <ul class="row document-facts">
      <li>
        <Icon icon={History} size={14} />
        {etcdMode ? "Revision" : "Version"} {String(entry.version)}
      </li>
      <li title={several(size, "byte")}>
        <Icon icon={HardDrive} size={14} />
        {bytes(size)}
      </li>
      <li>
        <Icon icon={Clock} size={14} />
        {/* Other users may inspect only their own leases, and the owner is not known here. */}
        {entry.lease !== undefined && session.admin ? (
          <a href={address("leases", { id: String(entry.lease) })}>{describeExpiry(entry)}</a>
        ) : (
          describeExpiry(entry)
        )}
      </li>
      {session.observe && <Placement name={entry.key} />}
    </ul>
  );
}

function Placement({ name }: { name: string }) {
  const { value: ring, failure } = usePolled(
    (signal) => kvService.getRing({}, { signal, timeoutMs: RING_INTERVAL_MS }),
    RING_INTERVAL_MS,
  );
  if (failure || !ring?.shards) {
    return null;
  }
  const rule = ring.keyGroups;
  const shard = shardOf(
    rule ? name.split(rule.delimiter, rule.segments).join(rule.delimiter) : name,
    ring.shards,
  );
  const leader = ring.nodes[ring.placements[shard]?.leader ?? -1];
  return (
    <li>
      <Icon icon={Layers} size={14} />
      <span>
        In <a href={address("shards", { shard: String(shard) })}>shard {shard}</a>,{" "}
        {leader ? (
          <>
            led by <NodeLink id={leader.id} />
          </>
        ) : (
          "which has no leader"
        )}
      </span>
    </li>
  );
}
