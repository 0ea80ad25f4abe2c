// Emulates the `delimiter` of a Range for clusters below version 3. Each request starts after the
// last folder of the previous request, so a folder costs at most one request whatever its size.

import { folderOf, prefixEnd } from "./keys.js";
import type { Source } from "./source.js";

/** Small, because all but one of the keys may be discarded. */
const LIMIT = 200;

/** The page token of the result is the last key or folder. */
export function withFolders(range: Source["range"]): Source["range"] {
  return async (request, signal) => {
    const { prefix, delimiter, reverse, pageToken: last } = request;
    if (!delimiter) {
      return range(request, signal);
    }
    const folder = (key: string): string => folderOf(key, prefix, delimiter);
    const plain = {
      ...request,
      delimiter: "",
      pageToken: "",
      limit: Math.min(request.limit, LIMIT),
    };
    if (last && reverse) {
      plain.endKey = last;
    } else if (last) {
      plain.startKey = folder(last) ? prefixEnd(last) : last;
    }
    const { items, nextPageToken } = await range(plain, signal);
    const end = items.at(-1)?.key ?? "";
    return {
      items: items.filter(({ key }) => key !== last && !folder(key)),
      prefixes: [...new Set(items.map(({ key }) => folder(key)))].filter(Boolean),
      nextPageToken: nextPageToken && (folder(end) || end),
    };
  };
}
