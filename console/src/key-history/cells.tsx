// The table cells that describe a version.

import type { KeyVersion } from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { address } from "../route.js";
import { exactTimestamp, visible, visibleKey } from "../text.js";
import { operationOf } from "./model.js";

export const VERSION_HEADS = ["Time", "User", "Operation", "Comment"];

export function VersionCells({ version }: { version: KeyVersion }) {
  return (
    <>
      <td>{exactTimestamp(version.timeMs)}</td>
      <td>{visible(version.user) || "–"}</td>
      <td>{operationOf(version)}</td>
      <td class="wrap">{visible(version.comment)}</td>
    </>
  );
}

/** Links to a key's timeline. */
export function KeyCell({ name, version }: { name: string; version?: bigint | undefined }) {
  return (
    <th scope="row" class="mono wrap">
      <a href={address("document", { key: name, version: String(version || "") })}>
        {visibleKey(name)}
      </a>
    </th>
  );
}
