// The parts that the lease list and a lease's page share.

import { useEffect, useState } from "preact/hooks";

import { address } from "../route.js";
import { shortSpan, span, visibleKey } from "../text.js";
import { type Head, Meter } from "../ui/index.js";
import type { Holder } from "./read.js";

export const HOLDER_HEADS: Head[] = ["Value", { label: "Fencing token", numeric: true }];

export const LOCK_NOTE =
  "Locks look like any other leased key. For a lock, the value describes the holder and the key's version is the fencing token.";

export function KeyLink({ name }: { name: string }) {
  return (
    <a class="mono truncate" href={address("document", { key: name })} title={visibleKey(name)}>
      {visibleKey(name)}
    </a>
  );
}

export function HolderCells({ holder }: { holder: Holder | undefined }) {
  return (
    <>
      <td class="mono truncate lease-value" title={holder?.value}>
        {holder?.value}
      </td>
      <td class="num">{holder?.token.toString()}</td>
    </>
  );
}

/** Counts down from the last read. It never shows "expired", because the lease may be renewed. */
export function Countdown({
  ttl,
  grantedTtl,
  readAt,
}: {
  ttl: number;
  grantedTtl: number;
  readAt: number;
}) {
  const [, render] = useState({});
  useEffect(() => {
    const timer = setInterval(() => render({}), 1_000);
    return () => clearInterval(timer);
  }, [readAt]);
  const left = Math.max(0, ttl - Math.round((performance.now() - readAt) / 1_000));
  return (
    <span class="lease-countdown" title={`TTL ${span(grantedTtl)}`}>
      <span role="timer">{shortSpan(left).split(" ", 2).join(" ") || "0s"}</span>
      <Meter
        label="Remaining share of the TTL"
        value={left}
        max={grantedTtl}
        tone={left < grantedTtl / 3 ? "warn" : undefined}
      />
    </span>
  );
}
