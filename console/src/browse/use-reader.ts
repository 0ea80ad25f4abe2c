// Runs the table's reader while the page is mounted, and polls only while the tab is visible.

import { useEffect, useLayoutEffect, useMemo, useState } from "preact/hooks";

import { loginRequired } from "../credential.js";
import { useStore } from "../store.js";
import type { Folders } from "./folders.js";
import type { Query } from "./listing.js";
import { memory } from "./memory.js";
import { Reader, type ReaderState } from "./reader.js";

export interface ReaderView extends ReaderState {
  act(action: "reset" | "pause" | "extend"): void;
}

export function useReader(query: Query, folders: Folders, live: boolean): ReaderView {
  const id = JSON.stringify(query);
  const reader = useMemo(() => {
    if (memory.table?.id !== id) {
      memory.table = { id, reader: new Reader(query) };
    }
    // After a return from a document, the old rows stay visible until they have been read again.
    memory.table.reader.reset();
    return memory.table.reader;
  }, [id]);
  const [, render] = useState({});
  const [round, setRound] = useState(0);
  useEffect(() => {
    const update = (): void => render({});
    document.addEventListener("visibilitychange", update);
    return () => document.removeEventListener("visibilitychange", update);
  }, []);
  const suspended = useStore(loginRequired) || (live && document.hidden);
  useLayoutEffect(() => {
    const stop = new AbortController();
    if (!suspended) {
      // A poll without prefixes would cover all keys.
      void reader.run(folders, live && query.scopes.length > 0, stop.signal, () => render({}));
    }
    return () => stop.abort();
  }, [reader, folders, live, suspended, round]);
  return {
    ...reader.state,
    act(action) {
      reader[action]();
      setRound((last) => last + 1);
    },
  };
}
