// Replicas as chips. Each kind has its own icon or border, so none depends on colour.

import { ArrowDownToLine, ArrowUpFromLine, Crown } from "lucide";
import { useState } from "preact/hooks";

import { address } from "../route.js";
import { count } from "../text.js";
import { Icon } from "../ui/index.js";
import { mostRelevant, type Replica } from "./placement.js";

const CHIPS_MAX = 32;

type Look = Pick<Replica, "role"> & Partial<Replica>;

function traitsOf({ role, move, down }: Look): string[] {
  return [role, move ?? "", down ? "down" : ""].filter(Boolean);
}

function classOf(look: Look): string {
  return ["replica", ...traitsOf(look).map((trait) => `replica-${trait}`)].join(" ");
}

function Marks({ role, move }: Look) {
  return (
    <>
      {role === "leader" && <Icon icon={Crown} size={12} />}
      {move && <Icon icon={move === "incoming" ? ArrowDownToLine : ArrowUpFromLine} size={12} />}
    </>
  );
}

const LEGEND: readonly [Look, string][] = [
  [{ role: "leader" }, "Accepts the shard's writes"],
  [{ role: "follower" }, "Has a copy and votes"],
  [{ role: "learner" }, "Is catching up and does not vote yet"],
  [{ role: "learner", move: "incoming" }, "Is moving to this node"],
  [{ role: "follower", move: "outgoing" }, "Is moving off this node"],
  [{ role: "follower", down: true }, "Is on a node that is down"],
];

export function Legend() {
  return (
    <ul class="replicas replica-legend">
      <li class="muted small">Legend:</li>
      {LEGEND.map(([look, meaning]) => (
        <li key={meaning} class={classOf(look)} title={meaning}>
          <Marks {...look} />
          {traitsOf(look).at(-1)}
        </li>
      ))}
    </ul>
  );
}

/** The replicas of one shard, labelled with their nodes. */
export function ShardReplicas({ replicas }: { replicas: readonly Replica[] }) {
  return (
    <ul class="replicas">
      {replicas.map((replica) => (
        <li key={replica.node} class={classOf(replica)} title={traitsOf(replica).join(", ")}>
          <Marks {...replica} />
          {replica.node}
          <span class="sr-only">, {traitsOf(replica).join(", ")}</span>
        </li>
      ))}
    </ul>
  );
}

function moveFocus(event: KeyboardEvent): void {
  const chips = [...(event.currentTarget as Element).querySelectorAll<HTMLElement>("button, a")];
  const index = chips.indexOf(event.target as HTMLElement);
  const [next, previous] = [index + 1, index - 1];
  const keys = { ArrowRight: next, ArrowDown: next, ArrowLeft: previous, ArrowUp: previous };
  const target = { ...keys, Home: 0, End: -1 }[event.key];
  if (target !== undefined && !event.altKey && !event.metaKey) {
    event.preventDefault();
    chips.at(target % chips.length)?.focus();
  }
}

interface NodeReplicasProps {
  readonly node: string;
  readonly replicas: readonly Replica[];
  readonly selected?: number | undefined;
  onSelect(shard: number): void;
}

/** The replicas on one node. They are a single tab stop (roving tabindex), with arrow keys. */
export function NodeReplicas({ node, replicas, selected, onSelect }: NodeReplicasProps) {
  const [focused, setFocused] = useState<number>();
  const shown = mostRelevant(replicas, selected, CHIPS_MAX);
  const tabStop = shown.find(({ shard }) => shard === (focused ?? selected)) ?? shown[0];
  if (tabStop === undefined) {
    return null;
  }
  return (
    <div
      class={replicas.some(({ shard }) => shard >= 100) ? "replicas replicas-wide" : "replicas"}
      role="toolbar"
      aria-label={`Replicas on ${node}`}
      onKeyDown={moveFocus}
    >
      {shown.map((replica) => {
        const label = `Shard #${replica.shard}, ${traitsOf(replica).join(", ")}`;
        return (
          <button
            key={replica.shard}
            type="button"
            class={classOf(replica)}
            title={label}
            aria-label={label}
            aria-pressed={replica.shard === selected}
            tabIndex={replica === tabStop ? 0 : -1}
            onFocus={() => setFocused(replica.shard)}
            onClick={() => onSelect(replica.shard)}
          >
            <Marks {...replica} />#{replica.shard}
          </button>
        );
      })}
      {shown.length < replicas.length && (
        <a class="small" tabIndex={-1} href={address("shards", { node })}>
          Show all {count(replicas.length)} replicas
        </a>
      )}
    </div>
  );
}
