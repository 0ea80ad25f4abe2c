// Chooses the prefix and the time of a rollback. Both are in the URL, so a preview can be shared.

import { useLayoutEffect, useState } from "preact/hooks";

import { go, type Route } from "../route.js";
import type { Session } from "../session.js";
import { exactTimestamp, listed } from "../text.js";
import { Button, Notice } from "../ui/index.js";
import { Input } from "../ui/input.js";
import { AllKeysChoice } from "../ui/keys-choice.js";
import { type Catalog, policyOf } from "./coverage.js";
import { parseTime } from "./model.js";
import { Plan } from "./plan.js";
import { policyName } from "./policy.js";

const TIME_HINT = "Enter a time such as 2026-01-31T09:41:00Z, or an age such as 10m.";

interface PrefixProps {
  readonly catalog: Catalog;
  readonly route: Route;
  readonly session: Session;
}

export function PrefixRollback({ catalog, route, session }: PrefixProps) {
  const at = route.field("at");
  const prefix = route.field("prefix");
  const all = route.field("all");
  const [typed, setTyped] = useState({ prefix, at, all });
  useLayoutEffect(() => setTyped({ prefix, at, all }), [prefix, at, all]);
  const complete = typed.at !== "" && (typed.prefix !== "" || typed.all !== "");

  const [preview, setPreview] = useState({ round: 0, startMs: Date.now() });
  const submit = (event: Event): void => {
    event.preventDefault();
    const chosenMs = parseTime(typed.at, Date.now());
    const chosen = { ...typed, at: chosenMs === undefined ? typed.at : exactTimestamp(chosenMs) };
    setTyped(chosen);
    go(route.with(chosen));
    setPreview({ round: preview.round + 1, startMs: Date.now() });
  };

  // A plan is hidden while the inputs differ from it, so that the wrong plan cannot be applied.
  const submitted = complete && typed.at === at && typed.prefix === prefix && typed.all === all;
  const timeMs = parseTime(at, preview.startMs);
  return (
    <>
      <form class="row history-query" onSubmit={submit}>
        <Input
          label="Prefix"
          value={typed.prefix}
          onChange={(prefix) => setTyped({ ...typed, prefix, all: "" })}
        />
        {typed.prefix === "" && (
          <AllKeysChoice
            checked={typed.all !== ""}
            onChange={(checked) => setTyped({ ...typed, all: checked ? "1" : "" })}
          />
        )}
        <Input
          label="Time to return to"
          value={typed.at}
          onChange={(at) => setTyped({ ...typed, at })}
        />
        <Button type="submit" disabled={!complete}>
          Preview
        </Button>
      </form>
      {!submitted ? (
        <p class="muted">Choose a prefix. {TIME_HINT} The preview changes nothing.</p>
      ) : timeMs === undefined ? (
        <Notice tone="bad">{TIME_HINT}</Notice>
      ) : !session.canRead(prefix) || !policyOf(catalog, prefix) ? (
        <Notice tone="bad">
          One policy must cover the entire prefix, and you must be able to read it. The policies
          cover {listed(catalog.policies.map(policyName))}.
        </Notice>
      ) : (
        <Plan
          key={`${preview.round} ${timeMs} ${prefix}`}
          prefix={prefix}
          timeMs={timeMs}
          session={session}
        />
      )}
    </>
  );
}
