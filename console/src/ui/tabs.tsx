import type { ComponentChildren } from "preact";

interface TabsProps<T> {
  readonly label: string;
  /** A tab with `href` is a link. Any other tab is a button that calls `onSelect`. */
  readonly tabs: readonly { id: T; label: ComponentChildren; href?: string }[];
  readonly current: T;
  readonly onSelect?: (id: T) => void;
}

/** A segmented control that switches between views. */
export function Tabs<T extends string | number>({ label, tabs, current, onSelect }: TabsProps<T>) {
  return (
    <fieldset class="tabs" aria-label={label}>
      {tabs.map(({ id, label, href }) =>
        href === undefined ? (
          <button
            key={id}
            type="button"
            aria-pressed={id === current}
            onClick={() => onSelect?.(id)}
          >
            {label}
          </button>
        ) : (
          <a key={id} href={href} aria-current={id === current || undefined}>
            {label}
          </a>
        ),
      )}
    </fieldset>
  );
}
