// The client's clocks and timers. They are captured when the module loads, because an application's tests may replace the
// global ones with fakes, while the network and the nodes keep running in real time.

// Jest replaces the globals before any module loads, but not Node's own modules.
const timers = globalThis.process?.getBuiltinModule?.("node:timers") ?? globalThis;
const stopwatch = globalThis.process?.getBuiltinModule?.("node:perf_hooks").performance ?? performance;

/** The method exists only in Node. */
export interface Timer {
  unref?(): unknown;
}

export const time = {
  /** The monotonic clock in milliseconds. It may stand still while the machine sleeps. */
  now: stopwatch.now.bind(stopwatch) as () => number,
  /** The wall clock in milliseconds. */
  wall: Date.now,
  setTimeout: timers.setTimeout.bind(timers) as (callback: () => void, ms: number) => Timer,
  clearTimeout: timers.clearTimeout.bind(timers) as (timer: Timer | undefined) => void,
};

/** Starts a timer that does not keep the process running. */
export function backgroundTimeout(callback: () => void, ms: number): Timer {
  const timer = time.setTimeout(callback, ms);
  timer.unref?.();
  return timer;
}

const PEER_TIMEOUT_STEPS = 8;

/**
 * Calls `expire` if a peer has not responded after `ms`, and returns a function that prevents this. The time passes in
 * steps, and a blocked event loop uses up only one of them, because the response may be waiting to be read.
 */
export function peerTimeout(expire: () => void, ms: number): () => void {
  let timer: Timer;
  const wait = (steps: number): void => {
    timer = backgroundTimeout(steps === 1 ? expire : () => wait(steps - 1), ms / PEER_TIMEOUT_STEPS);
  };

  wait(PEER_TIMEOUT_STEPS);
  return () => time.clearTimeout(timer);
}
