// Hooks that load a page's data and run its actions.

import { useEffect, useMemo, useRef, useState } from "preact/hooks";

import { errorOf, type KvError, passes } from "./api.js";
import { loginRequired } from "./credential.js";

const RETRY_MS = 2_000;
/** The pause in typing after which a preview starts. */
const TYPING_MS = 250;

/** Loads a value. It can call `show` to display partial results. */
type Loader<T> = (signal: AbortSignal, show: (part: T) => void) => Promise<T>;

export interface Loaded<T> {
  /** The last value. It survives failures and `again`, but not a change of the dependencies. */
  readonly value: T | undefined;
  readonly failure: KvError | undefined;
  /** True until the first load, or the one that `again` started, has ended. */
  readonly loading: boolean;
  again(): void;
}

/** Runs `load` whenever `deps` change. Retries after transient errors and after a new login. */
export function useLoaded<T>(load: Loader<T>, deps: readonly unknown[] = []): Loaded<T> {
  return usePolled(load, undefined, deps);
}

/**
 * Like `useLoaded`, but loads again `intervalMs` after each load ends. Pauses while the tab is
 * hidden or the user has to log in again.
 */
export function usePolled<T>(
  load: Loader<T>,
  intervalMs: number | undefined,
  deps: readonly unknown[] = [],
): Loaded<T> {
  // Each set of dependencies has its own state, so that no render sees the result for another.
  const state = useMemo<{ value?: T; failure?: KvError | undefined; round?: number }>(
    () => ({}),
    deps,
  );
  const [, render] = useState({});
  const [round, setRound] = useState(0);
  const latest = useRef(load);
  latest.current = load;
  useEffect(() => {
    const stop = new AbortController();
    const { signal } = stop;
    let timer: ReturnType<typeof setTimeout> | undefined;
    let due = false;
    const update = (change: typeof state): void => {
      if (!signal.aborted) {
        Object.assign(state, change);
        render({});
      }
    };
    const run = async (): Promise<void> => {
      due = false;
      let pause = intervalMs;
      try {
        const value = await latest.current(signal, (value) =>
          update({ value, failure: undefined }),
        );
        update({ value, failure: undefined, round });
      } catch (thrown) {
        const failure = errorOf(thrown);
        update({ failure, round });
        if (passes(failure) || failure.kind === "unauthenticated") {
          pause = Math.min(pause ?? RETRY_MS, RETRY_MS);
        }
      }
      if (pause !== undefined && !signal.aborted) {
        timer = setTimeout(() => {
          due = true;
          resume();
        }, pause);
      }
    };
    const resume = (): void => {
      if (due && !document.hidden && !loginRequired.value) {
        void run();
      }
    };
    document.addEventListener("visibilitychange", resume, { signal });
    const unsubscribe = loginRequired.subscribe(resume);
    void run();
    return () => {
      stop.abort();
      unsubscribe();
      clearTimeout(timer);
    };
  }, [state, round, intervalMs]);
  return {
    value: state.value,
    failure: state.failure,
    loading: state.round !== round,
    again: () => setRound((last) => last + 1),
  };
}

export interface Preview<T> extends Loaded<T | undefined> {
  /** True while the action must wait. A failed preview does not block it, because of outages. */
  readonly pending: boolean;
}

/** Loads the effect of an action whenever its input changes. Loads nothing while the input is `false`. */
export function usePreview<Input, T>(
  input: Input | false,
  load: (input: Input, signal: AbortSignal) => Promise<T>,
): Preview<T> {
  const id = JSON.stringify(input, (_, part) => (typeof part === "bigint" ? String(part) : part));
  const loaded = useLoaded(
    async (signal) => {
      if (input === false) {
        return undefined;
      }
      await new Promise((resolve) => setTimeout(resolve, TYPING_MS));
      signal.throwIfAborted();
      return load(input, signal);
    },
    [id],
  );
  return { ...loaded, pending: input !== false && loaded.loading };
}

/** Tracks the progress and the error of an action. `run` does nothing while the action is running. */
export function useAction(action: () => Promise<unknown>) {
  const [state, setState] = useState<{ busy: boolean; failure?: KvError }>({ busy: false });
  const running = useRef(false);
  const run = async (): Promise<void> => {
    if (running.current) {
      return;
    }
    running.current = true;
    setState({ busy: true });
    try {
      await action();
      setState({ busy: false });
    } catch (thrown) {
      setState({ busy: false, failure: errorOf(thrown) });
    }
    running.current = false;
  };
  return { run, busy: state.busy, failure: state.failure };
}
