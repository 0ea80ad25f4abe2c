// Shows and edits a key's TTL or lease.

import type { Entry } from "../api.js";
import { etcdMode, leaseText } from "../notation.js";
import { seconds, span, spanArgument } from "../text.js";
import { Field, Notice } from "../ui/index.js";
import type { Base, Write } from "./write.js";

const TTL_MAX = 2 ** 32 - 1;

export interface ExpiryInput {
  readonly mode: "keep" | "never" | "after";
  readonly duration: string;
}

const KEEP: ExpiryInput = { mode: "keep", duration: "" };

interface Lifetime {
  readonly ttl?: number | undefined;
  readonly lease?: bigint | undefined;
}

function expires(entry: Lifetime | undefined): boolean {
  return entry?.ttl !== undefined || entry?.lease !== undefined;
}

/** Returns the input for a copy of `entry`. A lease is not copied, so the user has to choose. */
export function inheritedExpiry(entry: Lifetime | undefined): ExpiryInput {
  const mode = etcdMode ? "never" : "after";
  return expires(entry) ? { mode, duration: entry?.ttl ? spanArgument(entry.ttl) : "" } : KEEP;
}

/** Returns `undefined` if the duration is invalid. */
export function parseExpiry({ mode, duration }: ExpiryInput): Write["expiry"] | undefined {
  if (mode !== "after") {
    return mode;
  }
  const ttl = seconds(duration);
  return ttl && ttl <= TTL_MAX ? ttl : undefined;
}

export function describeExpiry({ ttl, lease }: Lifetime): string {
  if (lease !== undefined) {
    return `Expires with lease ${leaseText(lease)}`;
  }
  return ttl === undefined ? "Does not expire" : `Expires in ${span(ttl)}`;
}

interface FieldsProps {
  readonly base: Base;
  readonly value: ExpiryInput;
  readonly showError: boolean;
  onChange(value: ExpiryInput): void;
}

export function ExpiryFields({
  base: { entry, version },
  value,
  showError,
  onChange,
}: FieldsProps) {
  const keepable = entry ? expires(entry) : version > 0n;
  const invalid = showError && parseExpiry(value) === undefined;
  // etcd mode has no TTLs, so the only choice is whether to keep a lease.
  if (etcdMode && !keepable) {
    return (
      <p class="warn">
        {value.mode === "never" && "This key will have no lease, and will not expire."}
      </p>
    );
  }
  return (
    <div class="row document-expiry">
      <Field label="Expiry">
        <select
          value={value.mode === "keep" && !keepable ? "never" : value.mode}
          onChange={({ currentTarget }) =>
            onChange({ ...value, mode: currentTarget.value as ExpiryInput["mode"] })
          }
        >
          {keepable && (
            <option value="keep">
              {entry?.lease === undefined ? "Keep the current expiry" : "Keep the lease"}
            </option>
          )}
          <option value="never">Never</option>
          {!etcdMode && <option value="after">Set a TTL</option>}
        </select>
      </Field>
      {value.mode === "after" && (
        <Field
          label="Expires in"
          error={invalid && "Enter 1s to 49710d, with the unit s, m, h or d."}
        >
          <input
            name="duration"
            autocomplete="off"
            placeholder="90s, 10m, 2h or 7d"
            value={value.duration}
            onInput={({ currentTarget }) => onChange({ ...value, duration: currentTarget.value })}
          />
        </Field>
      )}
    </div>
  );
}

/** Renders nothing unless the key has a lease. The children state the consequence. */
export function LeaseWarning({ entry, children }: { entry: Entry | undefined; children: string }) {
  return entry?.lease === undefined ? null : (
    <Notice tone="warn">
      <p>
        <strong>This key has a lease, so it may be a lock.</strong> {children}
      </p>
    </Notice>
  );
}
