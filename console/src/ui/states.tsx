// Loading, empty and error states.

import { Inbox, LoaderCircle } from "lucide";
import type { ComponentChildren } from "preact";

import { advice, type KvError } from "../api.js";
import { quotaProblem } from "../quotas/error.js";
import { Button } from "./button.js";
import { Icon, type IconNode } from "./icon.js";
import { TONE_ICONS, type Tone } from "./values.js";

export function Loading({ label = "Loading" }: { label?: string }) {
  return (
    <p class="loading" role="status">
      <Icon icon={LoaderCircle} />
      {label}…
    </p>
  );
}

interface EmptyProps {
  readonly title: string;
  readonly icon?: IconNode | undefined;
  readonly actions?: ComponentChildren;
  readonly children?: ComponentChildren;
}

export function Empty({ title, icon = Inbox, actions, children }: EmptyProps) {
  return (
    <div class="empty">
      <Icon icon={icon} size={20} />
      <strong>{title}</strong>
      {children && <div class="muted">{children}</div>}
      {actions && <div class="row">{actions}</div>}
    </div>
  );
}

interface NoticeProps {
  readonly tone?: Tone | undefined;
  readonly actions?: ComponentChildren;
  readonly children: ComponentChildren;
}

/** A message in a coloured box. With the tone `bad`, screen readers announce it. */
export function Notice({ tone = "info", actions, children }: NoticeProps) {
  return (
    <div class={`notice tone-${tone}`} role={tone === "bad" ? "alert" : undefined}>
      <Icon icon={TONE_ICONS[tone]} />
      <div class="notice-text">{children}</div>
      {actions}
    </div>
  );
}

/** A failed call: what happened, the API's reason, and what to do. Renders nothing without an error. */
export function Failure({
  error,
  retry,
}: {
  error: KvError | undefined;
  retry?: (() => void) | undefined;
}) {
  if (!error) {
    return null;
  }

  const quota = quotaProblem(error);
  return (
    <Notice
      tone="bad"
      actions={
        retry && (
          <Button small onClick={() => retry()}>
            Retry
          </Button>
        )
      }
    >
      <p>
        <strong>{quota?.what ?? error.message}</strong> <code>{error.reason || error.code}</code>
      </p>
      <p>{quota?.remedy ?? advice(error)}</p>
      {quota?.purgeAddress && (
        <p>
          Administrators purge it on <a href={quota.purgeAddress}>the tenant's quota page</a>.
        </p>
      )}
    </Notice>
  );
}
