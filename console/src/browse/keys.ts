// Key order, folders and delimiters.

export const DELIMITERS = ["/", ":", "."] as const;

/** Compares in the server's order. `<` would compare UTF-16 units, which sort differently. */
export function compareKeys(left: string, right: string): number {
  let at = 0;
  while (at < left.length && left[at] === right[at]) {
    at++;
  }
  return (left.codePointAt(at) ?? -1) - (right.codePointAt(at) ?? -1);
}

/** Returns the first key after all keys with this prefix, or "" if there is none. */
export function prefixEnd(prefix: string): string {
  const points = Array.from(prefix.replace(/\u{10ffff}+$/u, ""));
  const last = points.pop()?.codePointAt(0);
  return last === undefined
    ? ""
    : points.join("") + String.fromCodePoint(last === 0xd7ff ? 0xe000 : last + 1);
}

/** Returns the subfolder of `prefix` that contains the key, or "" if there is none. */
export function folderOf(key: string, prefix: string, delimiter: string): string {
  const at = delimiter && key.startsWith(prefix) ? key.indexOf(delimiter, prefix.length) : -1;
  return at < 0 ? "" : key.slice(0, at + delimiter.length);
}

/** Returns the folders that contain `path`, outermost first. A folder contains itself. */
export function ancestors(path: string, delimiter: string): string[] {
  const folders: string[] = [];
  for (let at = folderOf(path, "", delimiter); at; at = folderOf(path, at, delimiter)) {
    folders.push(at);
  }
  return folders;
}

/** Returns the parts of `prefix` that `granted` covers, as sorted, disjoint prefixes. */
export function scopesOf(prefix: string, granted: readonly string[]): string[] {
  if (granted.some((outer) => prefix.startsWith(outer))) {
    return [prefix];
  }
  const inside = [...new Set(granted)].filter((inner) => inner.startsWith(prefix));
  return inside
    .filter((inner) => !inside.some((outer) => outer !== inner && inner.startsWith(outer)))
    .sort(compareKeys);
}

/** Returns another delimiter that would put most of these keys into a few folders. */
export function suggestDelimiter(
  keys: readonly string[],
  prefix: string,
  current: string,
): string | undefined {
  const loose = keys.filter((key) => !folderOf(key, prefix, current));
  return [...DELIMITERS, "|", "#"].find((delimiter) => {
    const folders = loose.map((key) => folderOf(key, prefix, delimiter)).filter(Boolean);
    return (
      folders.length >= Math.max(4, keys.length / 2) && new Set(folders).size <= folders.length / 2
    );
  });
}
