// Console URLs, such as `#/keys?prefix=user/`. They hold all the state needed to share a view.

import { useLayoutEffect, useRef } from "preact/hooks";

import { Store, useStore } from "./store.js";

export type Page =
  | ""
  | "keys"
  | "document"
  | "new"
  | "shards"
  | "node"
  | "slow"
  | "events"
  | "backups"
  | "leases"
  | "indexes"
  | "history"
  | "usage"
  | "quotas"
  | "activity"
  | "metrics"
  | "cluster"
  | "access";

/** A parsed console URL. */
export interface Route {
  readonly page: string;
  /** Returns a query field, or an empty string if the URL does not have it. */
  field(name: string): string;
  /** Returns this URL with some fields changed. An empty value removes the field. */
  with(changes: Record<string, string>): string;
}

/** Parses a URL fragment, including its `#`. */
export function parse(hash: string): Route {
  const [path = "", query = ""] = hash.replace(/^#\/?/, "").split(/\?(.*)/s);
  const fields = new URLSearchParams(query);
  return {
    page: path,
    field: (name) => fields.get(name) ?? "",
    with: (changes) => address(path as Page, { ...Object.fromEntries(fields), ...changes }),
  };
}

/** Returns the address of a page. Empty fields are left out. */
export function address(page: Page, fields: Record<string, string> = {}): string {
  const given = Object.entries(fields).filter(([, value]) => value !== "");
  // Leave slashes and colons unescaped: they are legal in a fragment and common in keys.
  const query = new URLSearchParams(given).toString().replace(/%2F/g, "/").replace(/%3A/g, ":");
  return `#/${page}${query && `?${query}`}`;
}

const hash = new Store("");
/** The index of the current history entry. Each entry stores its own index as its state. */
let position = 0;
/** The warnings of the components that have unsaved work. */
const guards = new Set<{ current: string }>();

/** True if there is no unsaved work, or the user agrees to discard it. */
export function mayLeave(): boolean {
  const [guard] = guards;
  return guard === undefined || confirm(guard.current);
}

/**
 * While `unsaved` is true, asks for confirmation before the URL changes, the tab closes or the user
 * logs out. Returns a function that lifts the guard at once, for navigating right after a save.
 */
export function useNavigationGuard(
  unsaved: boolean,
  warning = "Discard your unsaved changes?",
): () => void {
  const guard = useRef(warning);
  guard.current = warning;
  const lift = (): void => void guards.delete(guard);
  useLayoutEffect(() => {
    if (unsaved) {
      guards.add(guard);
    }
    return lift;
  }, [unsaved]);
  return lift;
}

/** Navigates to a URL. With `replace`, the current page is dropped from the history. */
export function go(to: string, replace = false): void {
  if (to === hash.value || !mayLeave()) {
    return;
  }
  if (replace) {
    history.replaceState(position, "", to);
  } else {
    history.pushState(++position, "", to);
  }
  hash.set(location.hash);
}

/** Starts to follow links and the browser's Back and Forward buttons. */
export function followHistory(): void {
  position = history.state ?? 0;
  history.replaceState(position, "");
  hash.set(location.hash);
  addEventListener("hashchange", () => {
    const target: number = history.state ?? position + 1;
    history.replaceState(target, "");
    if (location.hash === hash.value || mayLeave()) {
      position = target;
      hash.set(location.hash);
    } else {
      // `hashchange` cannot be cancelled, so undo the navigation. A distance of 0 would reload.
      history.go(position - target || -1);
    }
  });
  addEventListener("beforeunload", (event) => guards.size > 0 && event.preventDefault());
}

/** Returns the URL fragment, and re-renders when it changes. */
export function useHash(): string {
  return useStore(hash);
}
