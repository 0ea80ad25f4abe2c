// Components shared by several pages.

import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef } from "preact/hooks";

import type { Node, Shard } from "../gen/kvstore/admin/v1/admin_pb.js";
import { advice, type KvError } from "./api.js";
import type { View } from "./cluster.js";
import { address, type Route } from "./route.js";
import { count, quoted, several, span, visible } from "./text.js";
import { isAway } from "./verdict.js";

export interface PageProps {
  readonly route: Route;
  readonly view: View;
}

/** The heading of a page, which is also the title of its window. */
export function Title({ text }: { text: string }) {
  useEffect(() => {
    document.title = `${text} - kvstore`;
  }, [text]);
  return <h1 tabIndex={-1}>{text}</h1>;
}

/** Focuses an element as soon as it is mounted, so that no keystroke is lost. */
export function useFocus<T extends HTMLElement>() {
  const element = useRef<T>(null);
  useLayoutEffect(() => element.current?.focus(), []);
  return element;
}

/** An error: what happened, the reason that the API gave, and what to do. */
export function Failure({ error }: { error: KvError }) {
  return (
    <div class="failure" role="alert">
      <p>
        <strong>{error.message}</strong> <code>{error.reason || error.code}</code>
      </p>
      <p>{advice(error)}</p>
    </div>
  );
}

/** A table that scrolls sideways where it is too wide. The keyboard can reach and scroll it. */
export function Table({
  label,
  heads,
  children,
}: {
  label: string;
  heads: readonly ComponentChildren[];
  children: ComponentChildren;
}) {
  return (
    // biome-ignore lint/a11y: a box that scrolls needs the focus, and a name for it.
    <div class="wide" tabIndex={0} role="group" aria-label={label}>
      <table>
        <thead>
          <tr>
            {heads.map((head, index) => (
              <th scope="col" key={index}>
                {head}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>{children}</tbody>
      </table>
    </div>
  );
}

/** Shows the equivalent CLI command. Its last argument is quoted if necessary. */
export function Shell({ command, argument }: { command: string; argument?: string }) {
  return (
    <p class="shell">
      CLI equivalent:{" "}
      <code>
        kvstore {command} {argument && quoted(argument)}
      </code>
    </p>
  );
}

/** Links to the folders that a key or prefix is in. */
export function Folders({ of }: { of: string }) {
  if (of === "") {
    return null;
  }
  const ends = [...of.slice(0, -1).matchAll(/\//g)].map(({ index }) => index + 1);
  return (
    <nav class="folders" aria-label="Folders">
      <a href={address("keys")}>All documents</a>
      {ends.map((end, index) => (
        <a key={end} href={address("keys", { prefix: of.slice(0, end) })}>
          {visible(of.slice(ends[index - 1] ?? 0, end))}
        </a>
      ))}
    </nav>
  );
}

const STATES: Record<string, string> = {
  up: "up",
  down: "down",
  lost: "lost",
  draining: "draining",
  leaving: "leaving",
};

export function NodeState({ node }: { node: Node }) {
  const mood = isAway(node) ? "bad" : node.state === "up" ? "good" : "busy";
  return <span class={`state ${mood}`}>{STATES[node.state] ?? node.state}</span>;
}

export function NodeLink({ id }: { id: string }) {
  return <a href={address("node", { id })}>{id}</a>;
}

/** True if a shard's replicas differ from its target placement and no move has started. */
function waits({ change, target, voters }: Shard): boolean {
  return (
    change === undefined &&
    target.length > 0 &&
    [...target].sort().join() !== [...voters].sort().join()
  );
}

/** Lists the replica moves in progress. Renders nothing if there are none. */
export function Moves({ shards }: { shards: readonly Shard[] }) {
  const moving = shards.filter(({ change }) => change !== undefined);
  const waiting = shards.filter(waits).length;
  if (moving.length + waiting === 0) {
    return null;
  }
  return (
    <section>
      <h2>Replica moves</h2>
      <ul>
        {moving.map(({ id, change }) => (
          <li key={id}>
            A replica of shard {id} {change?.from && ` leaves ${change.from}`}
            {change?.from && change.to && " and"}
            {change?.to && ` moves to ${change.to}`}: {change?.step},{" "}
            {count(100 * (change?.progress ?? 0))} %
            {change?.secondsLeft !== undefined && `, ${span(change.secondsLeft)} left`}
          </li>
        ))}
        {waiting > 0 && <li>{several(waiting, "more shard")} will follow.</li>}
      </ul>
    </section>
  );
}
