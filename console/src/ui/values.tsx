// Components that display a single value.

import { CircleAlert, CircleCheck, Info, TriangleAlert } from "lucide";
import type { ComponentChildren } from "preact";

import { Icon, type IconNode } from "./icon.js";

export type Tone = "neutral" | "info" | "good" | "warn" | "bad";

export const TONE_ICONS: Record<Tone, IconNode> = {
  neutral: Info,
  info: Info,
  good: CircleCheck,
  warn: TriangleAlert,
  bad: CircleAlert,
};

interface BadgeProps {
  readonly tone?: Tone | undefined;
  readonly icon?: IconNode | undefined;
  readonly dot?: boolean | undefined;
  readonly title?: string | undefined;
  readonly children: ComponentChildren;
}

export function Badge({ tone = "neutral", icon, dot, title, children }: BadgeProps) {
  return (
    <span class={`badge tone-${tone}`} title={title}>
      {dot && <span class="dot" />}
      {icon && <Icon icon={icon} size={12} />}
      {children}
    </span>
  );
}

interface StatProps {
  readonly label: string;
  readonly value: ComponentChildren;
  readonly hint?: ComponentChildren;
  readonly tone?: Tone | undefined;
}

/** A tile with a headline number. Put a row of them in `<div class="stats">`. */
export function Stat({ label, value, hint, tone }: StatProps) {
  return (
    <dl class="stat">
      <dt>{label}</dt>
      <dd class={`stat-value ${tone ?? ""}`}>{value}</dd>
      {hint && <dd class="stat-hint">{hint}</dd>}
    </dl>
  );
}

interface MeterProps {
  readonly label: string;
  readonly value: number;
  readonly max?: number | undefined;
  readonly tone?: Tone | undefined;
}

/** A bar for usage or progress. The label is only for screen readers. */
export function Meter({ label, value, max = 1, tone }: MeterProps) {
  const share = max > 0 && Number.isFinite(value) ? value / max : 0;
  return <progress class={`meter ${tone ?? ""}`} aria-label={label} value={share} />;
}
