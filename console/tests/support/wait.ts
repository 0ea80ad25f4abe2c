import { setTimeout as sleep } from "node:timers/promises";

/** Retries `check` until it neither throws nor returns `false`, and returns its result. */
export async function eventually<T>(check: () => T | Promise<T>, timeoutMs = 60_000): Promise<T> {
  const deadline = Date.now() + timeoutMs;
  let failure: unknown = new Error(`still false after ${timeoutMs} ms: ${check}`);
  do {
    try {
      const result = await check();
      if (result !== false) {
        return result;
      }
    } catch (thrown) {
      failure = thrown;
    }
    await sleep(100);
  } while (Date.now() < deadline);
  throw failure;
}

/** Returns a speed target in `benches/time-limits`. In tests, returns a limit that only a hang exceeds. */
export function timeLimit(targetMs: number): number {
  return process.env.KVSTORE_TEST_BENCHMARK === undefined ? 60_000 : targetMs;
}
