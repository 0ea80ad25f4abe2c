// Panels that open from a button. They use the Popover API, so scrolling tables do not clip them.

import { Ellipsis } from "lucide";
import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";

import { Button, type ButtonLook } from "./button.js";
import { Icon, type IconNode } from "./icon.js";

const MARGIN_PX = 6;

interface TriggerProps extends ButtonLook {
  /** The button's visible text. */
  readonly text?: ComponentChildren;
}

/** Positions a panel below its button, or above if it does not fit, and within the viewport. */
function position(panel: HTMLElement, button: Element): void {
  const { top, right, bottom } = button.getBoundingClientRect();
  const fits = bottom + panel.offsetHeight + 2 * MARGIN_PX <= innerHeight;
  const y = fits ? bottom + MARGIN_PX : top - MARGIN_PX - panel.offsetHeight;
  const x = Math.min(right, innerWidth - MARGIN_PX) - panel.offsetWidth;
  panel.style.top = `${Math.max(MARGIN_PX, y)}px`;
  panel.style.left = `${Math.max(MARGIN_PX, x)}px`;
}

/** A button that opens a panel. Escape and a click outside close the panel. */
export function Popover({
  text,
  children,
  ...look
}: TriggerProps & { children: ComponentChildren | ((close: () => void) => ComponentChildren) }) {
  const id = useId();
  const element = useRef<HTMLDivElement>(null);
  const [open, setOpen] = useState(false);
  useLayoutEffect(() => {
    const panel = element.current;
    const button = panel?.previousElementSibling;
    if (!open || !panel || !button) {
      return;
    }
    const follow = (): void => position(panel, button);
    const observer = new ResizeObserver(follow);
    observer.observe(panel);
    observer.observe(document.body);
    addEventListener("scroll", follow, true);
    return () => {
      observer.disconnect();
      removeEventListener("scroll", follow, true);
    };
  }, [open]);
  const close = (): void => void element.current?.togglePopover(false);
  return (
    <>
      <Button {...look} popovertarget={id} aria-expanded={open}>
        {text}
      </Button>
      <div
        ref={element}
        id={id}
        class="popover"
        popover="auto"
        // The content is rendered before the panel opens, and removed only after it has closed,
        // because the browser restores the focus only if the focus is still inside the panel.
        onBeforeToggle={({ newState }) => newState === "open" && setOpen(true)}
        onToggle={({ newState, currentTarget }) => {
          setOpen(newState === "open");
          currentTarget.querySelector<HTMLElement>("[role=menuitem]:enabled")?.focus();
        }}
        onFocusOut={({ relatedTarget: next, currentTarget: panel }) => {
          if (next instanceof Node && !panel.contains(next) && next !== panel.previousSibling) {
            close();
          }
        }}
      >
        {open && (typeof children === "function" ? children(close) : children)}
      </div>
    </>
  );
}

export interface MenuItem {
  readonly label: string;
  readonly icon?: IconNode | undefined;
  readonly danger?: boolean | undefined;
  readonly disabled?: boolean | undefined;
  onSelect(): void;
}

function moveFocus(event: KeyboardEvent): void {
  const items = [...(event.currentTarget as Element).querySelectorAll<HTMLElement>(":enabled")];
  const index = items.indexOf(event.target as HTMLElement);
  const next = { ArrowDown: index + 1, ArrowUp: index - 1, Home: 0, End: -1 }[event.key];
  if (next !== undefined) {
    event.preventDefault();
    items.at(next % items.length)?.focus();
  }
}

/** A menu of actions. Items that are `false` are omitted, and an empty menu renders nothing. */
export function Menu({
  items,
  ...trigger
}: TriggerProps & { items: readonly (MenuItem | false)[] }) {
  const shown = items.filter((item) => item !== false);
  if (shown.length === 0) {
    return null;
  }
  return (
    <Popover icon={trigger.text ? undefined : Ellipsis} {...trigger}>
      {(close: () => void) => (
        <div class="menu" role="menu" aria-label={trigger.label} onKeyDown={moveFocus}>
          {shown.map(({ label, icon, danger, disabled, onSelect }) => (
            <button
              key={label}
              type="button"
              role="menuitem"
              class={danger ? "bad" : undefined}
              disabled={disabled}
              onClick={() => {
                close();
                onSelect();
              }}
            >
              {icon && <Icon icon={icon} />}
              {label}
            </button>
          ))}
        </div>
      )}
    </Popover>
  );
}
