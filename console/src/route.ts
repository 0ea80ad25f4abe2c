// Console URLs, such as `#/keys?prefix=user/`. They hold all the state needed to share a view.

import { useEffect, useState } from "preact/hooks";

export type Page = "" | "keys" | "document" | "new" | "shards" | "node" | "slow" | "backups";

/** A parsed console URL. */
export interface Route {
  /** An unknown page is shown as the overview. */
  readonly page: string;
  /** Returns a query field, or an empty string if the URL does not have it. */
  field(name: string): string;
}

/** Parses a URL fragment, including its `#`. */
export function parse(hash: string): Route {
  const [path = "", query = ""] = hash.replace(/^#\/?/, "").split(/\?(.*)/s);
  const fields = new URLSearchParams(query);
  return { page: path, field: (name) => fields.get(name) ?? "" };
}

/** Returns the address of a page. Empty fields are left out. */
export function address(page: Page, fields: Record<string, string> = {}): string {
  const given = Object.entries(fields).filter(([, value]) => value !== "");
  // Leave slashes and colons unescaped: they are legal in a fragment and common in keys.
  const query = new URLSearchParams(given).toString().replace(/%2F/g, "/").replace(/%3A/g, ":");
  return `#/${page}${query && `?${query}`}`;
}

/** Navigates to a URL. With `replace`, the current page is dropped from the history. */
export function go(to: string, replace = false): void {
  if (replace) {
    location.replace(to);
  } else {
    location.assign(to);
  }
}

/** Returns the URL fragment, and re-renders when it changes. */
export function useHash(): string {
  const [hash, setHash] = useState(location.hash);
  useEffect(() => {
    const follow = (): void => setHash(location.hash);
    addEventListener("hashchange", follow);
    return () => removeEventListener("hashchange", follow);
  }, []);
  return hash;
}
