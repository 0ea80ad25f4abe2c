// Hedged requests: repeats an attempt at another node if its own node has gone silent. See "Hedging" in
// clients/SPECIFICATION.md.
//
// One timer serves all attempts, because a timer for each would be a large part of a small call's cost.

import type { Calls, Stub } from "./calls.js";
import { backgroundTimeout, time, type Timer } from "./time.js";

/** How long an attempt waits before each probe of its node. */
const PROBE_DELAY_MS = 300;
/** How much earlier than the other nodes the attempt's node gets its health check. */
const HEAD_START_MS = 400;
/** How long a client sends no hedge after one was needless. */
const PAUSE_MS = 5_000;
const SWEEP_INTERVAL_MS = 50;

/** What a hedge needs from its call. */
export interface Hedge<T> {
  /** Sends a duplicate of the request. */
  send(stub: Stub): Promise<T>;
  /** True if another node would return the same error. */
  isFinal(thrown: unknown): boolean;
}

/** An attempt without a response. */
interface Wait {
  readonly url: string;
  readonly hedge: Hedge<unknown>;
  readonly resolve: (response: unknown) => void;
  readonly reject: (thrown: unknown) => void;
  /** The time of the next probe. Infinite during a probe or a hedge. */
  probeAt: number;
  isHedged: boolean;
}

export class Hedger {
  readonly #waits = new Set<Wait>();
  /** The running probe of each node, which all of its attempts share. */
  readonly #probes = new Map<string, Promise<string | undefined>>();
  #isSweeping = false;
  #pausedUntil = 0;

  constructor(private readonly calls: Calls) {}

  /** Returns the result of `first`, an attempt at `url`, or the final result of a hedge if that comes earlier. */
  race<T>(url: string, first: Promise<T>, hedge: Hedge<T>): Promise<T> {
    return new Promise<T>((resolve, reject) => {
      const wait: Wait = { url, hedge, resolve: resolve as Wait["resolve"], reject, probeAt: time.now() + PROBE_DELAY_MS, isHedged: false };
      this.#waits.add(wait);
      this.#scheduleSweep();

      first.then(
        (response) => {
          if (this.#waits.delete(wait) && wait.isHedged) {
            this.#pausedUntil = time.now() + PAUSE_MS;
          }
          resolve(response);
        },
        (thrown: unknown) => {
          this.#waits.delete(wait);
          reject(thrown);
        },
      );
    });
  }

  #scheduleSweep(): void {
    if (!this.#isSweeping) {
      this.#isSweeping = true;
      backgroundTimeout(this.#sweep, SWEEP_INTERVAL_MS);
    }
  }

  readonly #sweep = (): void => {
    const now = time.now();
    for (const wait of this.#waits) {
      if (now >= wait.probeAt && now >= this.#pausedUntil) {
        wait.probeAt = Infinity;
        void this.#hedge(wait);
      }
    }

    this.#isSweeping = false;
    if (this.#waits.size > 0 && !this.calls.closed) {
      this.#scheduleSweep();
    }
  };

  async #hedge(wait: Wait): Promise<void> {
    const substitute = await this.#substituteFor(wait.url);
    if (substitute !== undefined && this.#waits.has(wait) && !this.calls.closed) {
      wait.isHedged = true;
      try {
        wait.resolve(await wait.hedge.send(this.calls.open(substitute).stub));
        this.#waits.delete(wait);
      } catch (thrown) {
        if (wait.hedge.isFinal(thrown)) {
          wait.reject(thrown);
          this.#waits.delete(wait);
        }
      }
    }
    wait.probeAt = time.now() + PROBE_DELAY_MS;
  }

  #substituteFor(url: string): Promise<string | undefined> {
    let probe = this.#probes.get(url);
    if (probe === undefined) {
      probe = this.#probe(url).finally(() => this.#probes.delete(url));
      this.#probes.set(url, probe);
    }
    return probe;
  }

  /** Returns the first other node that passes a health check, unless the node at `url` responds before it. */
  async #probe(url: string): Promise<string | undefined> {
    const { calls } = this;
    const ownCheck = calls.serves(url);
    let timer: Timer | undefined;
    const isLate = new Promise<boolean>((resolve) => {
      timer = time.setTimeout(() => resolve(true), HEAD_START_MS);
    });
    if (!(await Promise.race([ownCheck.then(() => false), isLate]))) {
      time.clearTimeout(timer);
      return undefined;
    }

    const passed = async (node: string, check: Promise<boolean>): Promise<string> => ((await check) ? node : Promise.reject(new Error("not serving")));
    const others = calls.nodes().filter((other) => other !== url);
    const checks = [passed(url, ownCheck), ...others.map((other) => passed(other, calls.serves(other)))];
    const first = await Promise.any(checks).catch(() => url);
    if (first === url) {
      return undefined;
    }

    calls.avoid(url, first);
    return first;
  }
}
