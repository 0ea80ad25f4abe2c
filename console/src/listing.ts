// Lists one page of keys, grouped into folders. A folder costs one small request regardless of its
// size, because the next request starts after the folder.

/** A key as a listing needs it. */
export interface Key {
  readonly key: string;
  readonly version: bigint;
  readonly ttl: number | undefined;
}

/** A line of the list: a key, or a folder with the text up to its slash. */
export type Row = { readonly folder: string } | { readonly key: Key };

export interface Listing {
  readonly rows: readonly Row[];
  /** The `after` value for the next page. Empty on the last page. */
  readonly next: string;
}

export interface Request {
  readonly prefix: string;
  /** The last key or folder of the previous page. Empty for the first page. */
  readonly after: string;
  /** All keys, without folders. */
  readonly flat: boolean;
}

/** Reads up to `limit` keys with the prefix, starting at `start`. */
export type Read = (start: string, limit: number) => Promise<readonly Key[]>;

export const ROWS_MAX = 100;

/** Returns a key's folder below the prefix, or an empty string if it is not in a folder. */
function folderOf(key: string, { prefix, flat }: Request): string {
  const slash = flat ? -1 : key.indexOf("/", prefix.length);
  return key.slice(0, slash + 1);
}

/** Returns the first key that can follow a folder: "0" comes right after "/". */
function behind(folder: string): string {
  return `${folder.slice(0, -1)}0`;
}

/** Reads a page. `show` receives the rows found so far while more are being read. */
export async function list(
  read: Read,
  request: Request,
  show: (rows: readonly Row[]) => void,
): Promise<Listing> {
  const rows: Row[] = [];
  let last = request.after;
  // Read two extra keys: one reveals whether there is a next page, and one repeats the last key.
  let limit = ROWS_MAX + 2;
  for (;;) {
    const inFolder = last !== "" && folderOf(last, request) === last;
    const keys = await read(inFolder ? behind(last) : last, limit);
    const known = rows.length;
    for (const key of keys) {
      const folder = folderOf(key.key, request);
      const name = folder || key.key;
      if (name === last) {
        continue;
      }
      if (rows.length === ROWS_MAX) {
        return { rows, next: last };
      }
      rows.push(folder ? { folder } : { key });
      last = name;
    }
    if (keys.length < limit) {
      return { rows, next: "" };
    }
    show([...rows]);
    // Keep requests small while each of them yields little more than one folder.
    limit = Math.min(Math.max(2 * (rows.length - known), 2), ROWS_MAX + 2);
  }
}
