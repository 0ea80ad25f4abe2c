import { useEffect, useLayoutEffect, useRef } from "preact/hooks";

import { Store, useStore } from "../store.js";
import { Icon } from "./icon.js";
import { TONE_ICONS, type Tone } from "./values.js";

const VISIBLE_MS = 5_000;
const VISIBLE_MAX = 3;

const toasts = new Store<readonly { id: number; text: string; tone: Tone }[]>([]);
let lastId = 0;

/** Briefly reports the result of an action. */
export function toast(text: string, tone: Tone = "good"): void {
  const id = ++lastId;
  const others = toasts.value.filter((other) => other.text !== text);
  toasts.set([...others, { id, text, tone }].slice(-VISIBLE_MAX));
  setTimeout(() => toasts.set(toasts.value.filter((other) => other.id !== id)), VISIBLE_MS);
}

export function Toasts() {
  const shown = useStore(toasts);
  const box = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    // Reopening the popover raises it above any modal dialog.
    box.current?.togglePopover(false);
    box.current?.togglePopover(true);
  }, [shown]);
  // Toasts can contain keys, which the next user must not see.
  useEffect(() => () => toasts.set([]), []);
  return (
    <div ref={box} class="toasts" popover="manual" aria-live="polite">
      {shown.map(({ id, text, tone }) => (
        <p key={id} class={`toast tone-${tone}`}>
          <Icon icon={TONE_ICONS[tone]} />
          {text}
        </p>
      ))}
    </div>
  );
}
