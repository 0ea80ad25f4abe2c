// Chooses the prefix and the time of a rollback. Both are in the URL, so a preview can be shared.

import { useLayoutEffect, useState } from "preact/hooks";

import { go, type Route } from "../route.js";
import type { Session } from "../session.js";
import { exactTimestamp, listed, visibleKey } from "../text.js";
import { Button, Notice } from "../ui/index.js";
import { Input } from "../ui/input.js";
import { type Catalog, policyOf } from "./coverage.js";
import { historyScopes, parseTime } from "./model.js";
import { Plan } from "./plan.js";

const TIME_HINT = "Enter a time such as 2026-01-31T09:41:00Z, or an age such as 10m.";

interface PrefixProps {
  readonly catalog: Catalog;
  readonly route: Route;
  readonly session: Session;
}

export function PrefixRollback({ catalog, route, session }: PrefixProps) {
  const scopes = historyScopes("", catalog.policies, session.read);
  const at = route.field("at");
  const prefix = route.field("prefix") || (at ? "" : (scopes[0] ?? ""));
  const [typed, setTyped] = useState({ prefix, at });
  useLayoutEffect(() => setTyped({ prefix, at }), [prefix, at]);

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
  const submitted = at !== "" && typed.at === at && typed.prefix === prefix;
  const timeMs = parseTime(at, preview.startMs);
  return (
    <>
      <form class="row history-query" onSubmit={submit}>
        <Input
          label="Prefix"
          value={typed.prefix}
          onChange={(prefix) => setTyped({ ...typed, prefix })}
        />
        <Input
          label="Time to return to"
          value={typed.at}
          onChange={(at) => setTyped({ ...typed, at })}
        />
        <Button type="submit" disabled={!typed.at}>
          Preview
        </Button>
      </form>
      {!submitted ? (
        <p class="muted">{TIME_HINT} The preview changes nothing.</p>
      ) : timeMs === undefined ? (
        <Notice tone="bad">{TIME_HINT}</Notice>
      ) : !session.canRead(prefix) || !policyOf(catalog, prefix) ? (
        <Notice tone="bad">
          One policy must cover the entire prefix, and you must be able to read it. Choose a prefix
          that starts with one of these: {listed(scopes.map(visibleKey))}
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
