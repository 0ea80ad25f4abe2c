// State that lives outside the component tree.

import { useLayoutEffect, useState } from "preact/hooks";

export class Store<T> {
  #value: T;
  readonly #listeners = new Set<() => void>();

  constructor(value: T) {
    this.#value = value;
  }

  get value(): T {
    return this.#value;
  }

  set(value: T): void {
    this.#value = value;
    for (const listener of this.#listeners) {
      listener();
    }
  }

  /** Calls `listener` after each change, until the returned function is called. */
  subscribe(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }
}

/** Returns the store's value, and re-renders when it changes. */
export function useStore<T>(store: Store<T>): T {
  const [, setValue] = useState(store.value);
  useLayoutEffect(() => {
    setValue(store.value);
    return store.subscribe(() => setValue(store.value));
  }, [store]);
  return store.value;
}

const sessionStores: Store<string>[] = [];

/** Empties every store that is saved in session storage, including the token. */
export function clearSession(): void {
  for (const store of sessionStores) {
    store.set("");
  }
}

/** Returns a store that is saved in Web Storage, or only in memory if the browser blocks storage. */
export function persisted(area: "localStorage" | "sessionStorage", name: string): Store<string> {
  const store = new Store("");
  if (area === "sessionStorage") {
    sessionStores.push(store);
  }
  try {
    // One proxy may serve several clusters below different paths.
    const key = `kvstore.${name}:${location.pathname}`;
    const storage = window[area];
    store.set(storage.getItem(key) ?? "");
    store.subscribe(() =>
      store.value ? storage.setItem(key, store.value) : storage.removeItem(key),
    );
  } catch {
    // The value lasts until the page is reloaded.
  }
  return store;
}
