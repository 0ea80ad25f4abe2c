// Draws the parts of a folder as bars, largest first.

import type { ComponentChildren } from "preact";

import type {
  FolderUsage,
  GetUsageResponse,
} from "../../../clients/typescript/gen/kvstore/v1/kv_pb.js";
import { about } from "../counts.js";
import { bytes, count, visibleKey } from "../text.js";
import { Card, Empty, Meter, Stat, Table } from "../ui/index.js";

const sizeOf = (usage: FolderUsage): string =>
  about({ exact: !usage.estimated }) + bytes(usage.bytes);
const keysOf = (usage: FolderUsage): string =>
  about({ exact: !usage.estimated }) + count(Number(usage.keys));

interface SizesProps {
  readonly prefix: string;
  readonly usage: GetUsageResponse;
  usageLink(folder: string): string;
  keysLink(folder: string): string;
}

export function FolderSizes({ prefix, usage, usageLink, keysLink }: SizesProps) {
  const { total, folders, direct, other } = usage;
  if (!total || (total.keys === 0n && !total.estimated)) {
    return (
      <Card>
        <Empty title={prefix ? "No keys start with this prefix" : "Nothing is stored yet"} />
      </Card>
    );
  }

  // Bars are relative to the largest part, because each of a thousand folders has a tiny share.
  const largest = Math.max(...[direct, ...folders].map((part) => Number(part?.bytes ?? 0)));
  return (
    <>
      <div class="stats">
        <Stat label="Size" value={sizeOf(total)} />
        <Stat label="Keys" value={keysOf(total)} />
        <Stat label="Folders" value={count(folders.length) + (other ? "+" : "")} />
      </div>
      <Card>
        <Table
          label="Folders by size"
          class="usage-folders"
          heads={[
            "Folder",
            { label: "Size", numeric: true, sort: "descending" },
            { label: "Share", class: "usage-share" },
            { label: "Keys", numeric: true },
            { label: "Actions", hidden: true },
          ]}
        >
          {folders.map((folder) => (
            <Row
              key={folder.prefix}
              part={folder}
              total={total}
              largest={largest}
              keys={keysLink(folder.prefix)}
            >
              <a class="mono" href={usageLink(folder.prefix)}>
                {visibleKey(folder.prefix.slice(prefix.length))}
              </a>
            </Row>
          ))}
          {direct && direct.keys > 0n && (
            <Row part={direct} total={total} largest={largest} keys={keysLink(prefix)}>
              Keys directly in this folder
            </Row>
          )}
          {other && (
            <Row part={other} total={total}>
              Everything else
            </Row>
          )}
        </Table>
      </Card>
      {[total, ...folders].some(({ estimated }) => estimated) && (
        <p class="muted small">Striped bars and “about” mark estimates.</p>
      )}
    </>
  );
}

interface RowProps {
  readonly part: FolderUsage;
  readonly total: FolderUsage;
  /** The size of a full bar. Without it, the row has no bar. */
  readonly largest?: number;
  /** The URL of the part's keys. */
  readonly keys?: string;
  readonly children: ComponentChildren;
}

function Row({ part, total, largest, keys, children }: RowProps) {
  const share = Number(part.bytes) / Math.max(Number(total.bytes), 1);
  return (
    <tr class={part.estimated ? "usage-estimate" : undefined}>
      <th scope="row" class="wrap">
        {children}
      </th>
      <td class="num">{sizeOf(part)}</td>
      <td>
        <div class="usage-bar">
          {largest !== undefined && (
            <Meter label="Relative size" value={Number(part.bytes)} max={largest} />
          )}
          <small class="num">{(100 * share).toFixed(1)}%</small>
        </div>
      </td>
      <td class="num">{keysOf(part)}</td>
      <td class="num">
        {keys && (
          <a href={keys} aria-label={`Browse ${visibleKey(part.prefix) || "all keys"}`}>
            Browse
          </a>
        )}
      </td>
    </tr>
  );
}
