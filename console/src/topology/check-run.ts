// Starts and follows a consistency check. The coordinating node keeps the results, so the console
// stores only a reference, `node:id:shard`, in the URL and for the lifetime of the tab.

import { useEffect, useMemo, useState } from "preact/hooks";

import type { GroupCheck } from "../../gen/kvstore/admin/v1/admin_pb.js";
import { admin } from "../api.js";
import { usePolled } from "../load.js";
import { go, type Route } from "../route.js";
import { persisted, useStore } from "../store.js";
import { CALL } from "./parts.js";

const POLL_MS = 1_000;

const lastCheck = persisted("sessionStorage", "check");

export interface CheckRun {
  readonly node: string;
  readonly id: bigint;
  /** Empty for a check of all shards. */
  readonly shard: string;
}

/** Shows the check with this reference, or no check if the reference is empty. */
export function showCheck(route: Route, check: string): void {
  lastCheck.set(check);
  go(route.with({ check }), true);
}

/** Starts a check and returns its reference. */
export async function startCheck(shard: number | undefined): Promise<string> {
  const { node, id } = await admin.startCheck(shard === undefined ? {} : { shard }, CALL);
  return `${node}:${id.toString(16)}:${shard ?? "all"}`;
}

/** Returns the check that the URL names, or else the last check that this tab started. */
export function useCheckRun(route: Route): CheckRun | undefined {
  const stored = useStore(lastCheck);
  const reference = route.field("check") || stored;
  const [, node, id, shard = ""] =
    /^([\w.-]+):([\da-f]{1,16}):(?:all|(\d+))$/.exec(reference) ?? [];
  return node ? { node, id: BigInt(`0x${id}`), shard } : undefined;
}

/** Polls the results until the check is done or its coordinator no longer has it. */
export function useCheckResults({ node, id }: CheckRun) {
  const results = useMemo(() => ({ groups: [] as GroupCheck[], done: false }), [node, id]);
  const [ended, setEnded] = useState(false);
  const { value, failure } = usePolled(
    async (signal, show) => {
      while (!results.done) {
        const page = await admin.getCheck(
          { node, id, offset: results.groups.length },
          { ...CALL, signal },
        );
        signal.throwIfAborted();
        results.groups.push(...page.groups);
        results.done = page.done;
        show(results);
        if (page.groups.length === 0) {
          break;
        }
      }
      return results;
    },
    ended ? undefined : POLL_MS,
    [results],
  );
  const lost = failure?.code === "FAILED_PRECONDITION";
  useEffect(() => setEnded(results.done || lost), [results.done, lost]);
  return { ...results, loaded: value !== undefined, failure };
}
