// The state of an index, and the progress of its build.

import type { Index } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { count, several } from "../text.js";
import { Badge, Meter } from "../ui/index.js";
import "./indexes.css";

export const BUILD_POLL_MS = 1_000;

export function IndexState({ index }: { index: Index }) {
  const { ready, shards, shardsReady, shardsUnavailable } = index;
  if (ready) {
    return <Badge tone="good">Ready</Badge>;
  }
  // A complete index is also reported as not ready while one of its shards does not respond.
  const building = shardsReady + shardsUnavailable < shards;
  return (
    <Badge dot tone={building ? "info" : "warn"}>
      {building ? "Building" : "Unknown"}
    </Badge>
  );
}

/** The number of documents is not known in advance, so the bar counts shards. */
export function BuildProgress({ index }: { index: Index }) {
  const { name, shards, shardsReady, shardsUnavailable } = index;
  const documents = Number(index.documentsBackfilled);
  const facts = [
    // The server reports 0 documents to a user who can read only a part of the index.
    documents > 0 && `${several(documents, "document")} indexed`,
    (shards > 1 || documents === 0) && `${count(shardsReady)} of ${several(shards, "shard")} ready`,
    shardsUnavailable > 0 && `${several(shardsUnavailable, "shard")} not responding`,
  ];
  return (
    <div class="index-progress">
      {shards > 1 && <Meter label={`Build of ${name}`} value={shardsReady} max={shards} />}
      <small>{facts.filter(Boolean).join(", ")}</small>
    </div>
  );
}
