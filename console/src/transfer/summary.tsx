// Describes a transfer before and after it runs.

import type { KvError } from "../api.js";
import { formatTest } from "../browse/filter.js";
import { count, several, visible, visibleKey } from "../text.js";
import { Notice } from "../ui/index.js";
import type { Outcome } from "./batches.js";
import { type Selection, testedFields } from "./selection.js";

const SAMPLE_KEYS = 5;

export function Scope({ keys, ...selection }: Selection & { keys: string }) {
  const { prefix, filter } = selection;
  const folded = testedFields(selection, "ignoreCase").join(", ");
  const times = testedFields(selection, "asTime").join(", ");
  return (
    <dl class="pairs transfer-scope">
      <dt>Prefix</dt>
      <dd>{prefix ? <code>{visibleKey(prefix)}</code> : "None (the whole store)"}</dd>
      {filter.length > 0 && (
        <>
          <dt>Filter</dt>
          <dd>
            <code>{visible(filter.map(formatTest).join(" and "))}</code>
            {folded && `, ignoring case in ${visible(folded)}`}
            {times && `, comparing times in ${visible(times)}`}
          </dd>
        </>
      )}
      <dt>Keys</dt>
      <dd>
        <strong>{keys}</strong> <span class="muted">including subfolders</span>
      </dd>
    </dl>
  );
}

export function KeySample({ items }: { items: readonly { key: string }[] }) {
  return (
    <ul class="transfer-sample" aria-label="First keys">
      {items.slice(0, SAMPLE_KEYS).map(({ key }) => (
        <li key={key} class="mono" title={visibleKey(key)}>
          {visibleKey(key)}
        </li>
      ))}
      {items.length > SAMPLE_KEYS && (
        <li class="muted">and {count(items.length - SAMPLE_KEYS)} more</li>
      )}
    </ul>
  );
}

/** Unlike `Failure`, it omits advice such as "Nothing was changed", which is about a single call. */
export function ErrorText({ error }: { error: KvError }) {
  return (
    <p>
      {visible(error.message)} <code>{error.reason || error.code}</code>
    </p>
  );
}

interface ReportProps {
  readonly outcome: Outcome;
  readonly verb: "Imported" | "Deleted" | "Rolled back";
  /** Completes "Skipped 3 keys that …". */
  readonly skipReason?: string;
  /** Names the item at an index. */
  readonly locate: (index: number) => string;
}

export function Report({ outcome, verb, skipReason, locate }: ReportProps) {
  const { total, applied, skipped, unknown, failure } = outcome;
  const next = applied + skipped + unknown;
  const partial = applied + skipped < total;
  return (
    <Notice tone={failure ? "bad" : partial ? "warn" : "good"}>
      <p>
        <strong>
          {partial
            ? `${failure ? "Failed" : "Stopped"}. ${verb} ${count(applied)} of ${several(total, "key")}.`
            : `${verb} ${several(applied, "key")}.`}
        </strong>
      </p>
      {skipped > 0 && (
        <p>
          Skipped {several(skipped, "key")} that {skipReason}.
        </p>
      )}
      {unknown > 0 && (
        <p>
          Outcome unknown: {several(unknown, "key")}, from {locate(next - unknown)} to{" "}
          {locate(next - 1)}.
        </p>
      )}
      {next < total && (
        <p>
          Not {verb.toLowerCase()}: {several(total - next, "key")}, starting at {locate(next)}.
        </p>
      )}
      {failure && <ErrorText error={failure} />}
    </Notice>
  );
}
