// The building blocks of a page. `main` puts a gap between its children, so pages return fragments.

import { Terminal } from "lucide";
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useRef } from "preact/hooks";

import type { View } from "../cluster.js";
import type { Route } from "../route.js";
import type { Session } from "../session.js";
import { quoted, visible } from "../text.js";
import { CopyButton } from "./button.js";
import { Icon } from "./icon.js";

export interface PageProps {
  readonly route: Route;
  /** `view.cluster` stays undefined without the `observe` permission. */
  readonly view: View;
  readonly session: Session;
}

/** Sets the title of the browser's tab. */
export function useTitle(title: string): void {
  useEffect(() => {
    document.title = `${title} - kvstore`;
  }, [title]);
}

/**
 * The page's heading, which also sets the title of the browser's tab. A page may replace its heading,
 * for example when its data arrives, so a focused heading passes the focus to its replacement.
 */
export function Heading({ title, live }: { title: string; live?: boolean }) {
  const element = useRef<HTMLHeadingElement>(null);
  useTitle(title);
  useLayoutEffect(() => {
    const heading = element.current;
    return () => {
      if (document.activeElement === heading) {
        queueMicrotask(restoreFocus);
      }
    };
  }, []);
  return (
    <h1 ref={element} tabIndex={-1} aria-live={live ? "polite" : undefined}>
      {title}
    </h1>
  );
}

/** Focuses the current heading, unless the new content has taken the focus. */
function restoreFocus(): void {
  if (document.activeElement === document.body) {
    document.querySelector("h1")?.focus({ preventScroll: true });
  }
}

interface SectionProps {
  readonly description?: ComponentChildren;
  readonly actions?: ComponentChildren;
  readonly children?: ComponentChildren;
}

/** The page's heading and the tab's title. Children, such as badges, appear beside the heading. */
export function PageHeader({
  title,
  description,
  actions,
  children,
}: SectionProps & { title: string }) {
  return (
    <div class="page-header">
      <div class="heading">
        <div class="row">
          <Heading title={title} />
          {children}
        </div>
        {description && <div class="muted">{description}</div>}
      </div>
      {actions && <div class="row">{actions}</div>}
    </div>
  );
}

interface CardProps extends SectionProps {
  readonly title?: ComponentChildren;
  /** Removes the padding. A card whose only child is a table has none anyway. */
  readonly flush?: boolean | undefined;
  readonly class?: string | undefined;
}

export function Card({ title, description, actions, flush, class: extra, children }: CardProps) {
  return (
    <section class={`card ${extra ?? ""}`}>
      {(title || actions) && (
        <div class="card-header">
          <div class="heading">
            {title && <h2>{title}</h2>}
            {description && <div class="muted small">{description}</div>}
          </div>
          {actions && <div class="row">{actions}</div>}
        </div>
      )}
      <div class={flush ? "card-body flush" : "card-body"}>{children}</div>
    </section>
  );
}

/** Shows the equivalent CLI command. Its last argument is quoted if necessary. */
export function CliHint({ command, argument }: { command: string; argument?: string | undefined }) {
  const line = `kvstore ${command}${argument ? ` ${quoted(argument)}` : ""}`;
  return (
    <p class="cli-hint">
      <Icon icon={Terminal} size={14} />
      <span>
        CLI equivalent: <code>{visible(line)}</code>
      </span>
      <CopyButton text={line} label="Copy the command" />
    </p>
  );
}
