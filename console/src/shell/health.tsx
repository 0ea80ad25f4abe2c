// The health indicator, and the banner for a node that does not serve the console's calls.

import { admin, advice, type KvError } from "../api.js";
import { usePolled } from "../load.js";
import { address } from "../route.js";
import { timestamp } from "../text.js";
import { Notice } from "../ui/index.js";
import { type Verdict, withAlarms } from "../verdict.js";

const ALARMS_INTERVAL_MS = 10_000;

const STATES = {
  well: ["good", "Operational"],
  weak: ["warn", "Degraded"],
  broken: ["bad", "Unavailable"],
} as const;

/** False for errors about the user's credential or role, which say nothing about the node. */
export function isOutage(failure: KvError | undefined): boolean {
  return (
    failure !== undefined && failure.kind !== "unauthenticated" && failure.reason !== "NOT_ALLOWED"
  );
}

export function Health({ polled, failure }: { polled: Verdict; failure: KvError | undefined }) {
  const { value } = usePolled(
    (signal) => admin.observe({}, { signal, timeoutMs: ALARMS_INTERVAL_MS }),
    ALARMS_INTERVAL_MS,
  );
  const verdict = withAlarms(polled, value?.alarms ?? []);
  const offline = failure?.reason === "";
  const [tone, text] = offline ? ["bad", "Offline"] : STATES[verdict.state];
  return (
    <a
      class={`button ghost topbar-health tone-${tone}`}
      href={address("")}
      aria-label={`Status: ${text}`}
      title={offline ? undefined : verdict.sentence}
    >
      <span class="dot" />
      <span class="topbar-text">{text}</span>
    </a>
  );
}

/** Warns that the page's data may be stale. */
export function Outage({
  failure,
  node = "The node",
  since,
}: {
  failure: KvError;
  node?: string | undefined;
  since?: number;
}) {
  if (failure.reason !== "") {
    return (
      <Notice tone="bad">
        <strong>{node} is rejecting requests:</strong> {failure.message}. {advice(failure)}
      </Notice>
    );
  }
  return (
    <Notice tone="bad">
      <strong>
        {node} {since ? `has not responded since ${timestamp(since)}` : "is not responding"}.
      </strong>{" "}
      Start it, or open the console of another node. This page reconnects automatically.
    </Notice>
  );
}
