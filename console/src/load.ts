// Loads a page's data, and retries automatically while a node is down.

import { useEffect, useState } from "preact/hooks";

import { errorOf, type KvError, passes } from "./api.js";

const PAUSE_MS = 2_000;

export interface Loaded<T> {
  readonly value: T | undefined;
  readonly failure: KvError | undefined;
  /** Reloads. The old value stays visible until the new one arrives. */
  again(): void;
}

/**
 * Runs `load` once, retrying after transient errors. `load` can call `show` to display partial
 * results.
 */
export function useLoaded<T>(
  load: (signal: AbortSignal, show: (part: T) => void) => Promise<T>,
): Loaded<T> {
  const [state, setState] = useState<{ value?: T; failure?: KvError }>({});
  const [round, setRound] = useState(0);
  useEffect(() => {
    const stop = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    const show = (value: T): void => {
      if (!stop.signal.aborted) {
        setState({ value });
      }
    };
    load(stop.signal, show).then(show, (thrown) => {
      if (stop.signal.aborted) {
        return;
      }
      const failure = errorOf(thrown);
      setState((last) => ({ ...last, failure }));
      if (passes(failure)) {
        timer = setTimeout(() => setRound((last) => last + 1), PAUSE_MS);
      }
    });
    return () => {
      stop.abort();
      clearTimeout(timer);
    };
  }, [round]);
  return { value: state.value, failure: state.failure, again: () => setRound((last) => last + 1) };
}
