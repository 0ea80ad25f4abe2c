import { Copy, LoaderCircle } from "lucide";
import type { ComponentChildren, ComponentProps } from "preact";

import { Icon, type IconNode } from "./icon.js";
import { toast } from "./toast.js";

export interface ButtonLook {
  readonly variant?: "default" | "primary" | "danger" | "ghost" | undefined;
  readonly small?: boolean | undefined;
  readonly icon?: IconNode | undefined;
  /** The accessible name and tooltip. Required if the button shows only an icon. */
  readonly label?: string | undefined;
}

type ButtonProps = ButtonLook &
  Omit<ComponentProps<"button">, "class" | "role"> & {
    /** Renders a link that looks like a button. */
    readonly href?: string | undefined;
    /** Shows a spinner and ignores clicks. Unlike `disabled`, the button keeps the focus. */
    readonly busy?: boolean | undefined;
    readonly class?: string | undefined;
    readonly children?: ComponentChildren;
  };

export function Button(props: ButtonProps) {
  const { variant, small, icon, label, href, busy, children, class: extra, ...rest } = props;
  const classes = ["button", variant, small && "compact", !children && "square", extra];
  const shared = { class: classes.filter(Boolean).join(" "), "aria-label": label, title: label };
  const shown = busy ? LoaderCircle : icon;
  const content = (
    <>
      {shown && <Icon icon={shown} size={small ? 14 : 16} />}
      {children}
    </>
  );
  if (href !== undefined && !rest.disabled) {
    return (
      <a href={href} {...shared}>
        {content}
      </a>
    );
  }
  return (
    <button
      type="button"
      {...shared}
      {...rest}
      aria-busy={busy || undefined}
      onClick={busy ? (event) => event.preventDefault() : rest.onClick}
    >
      {content}
    </button>
  );
}

/** Copies text to the clipboard, and reports the result in a toast. */
export async function copyText(text: string): Promise<void> {
  let copied = true;
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // The Clipboard API does not exist on plain HTTP.
    const supply = (event: ClipboardEvent): void => {
      event.clipboardData?.setData("text/plain", text);
      event.preventDefault();
    };
    addEventListener("copy", supply);
    copied = document.execCommand("copy");
    removeEventListener("copy", supply);
  }
  toast(copied ? "Copied" : "The browser denied access to the clipboard", copied ? "good" : "bad");
}

/** Shows only an icon, unless it has children. */
export function CopyButton({
  text,
  label = "Copy",
  children,
}: {
  text: string;
  label?: string;
  children?: ComponentChildren;
}) {
  const look: ButtonLook = children ? {} : { variant: "ghost", small: true, label };
  return (
    <Button icon={Copy} {...look} onClick={() => copyText(text)}>
      {children}
    </Button>
  );
}
