import { useLayoutEffect, useRef } from "preact/hooks";

import { address } from "../route.js";
import { Icon, type PageProps } from "../ui/index.js";
import { isPage, linkTo, mayOpen, NAVIGATION, PAGES, startOf } from "./pages.js";

/** The navigation. At phone width it is a menu, which is shown only while `open` is true. */
export function Sidebar({
  route,
  view,
  session,
  open,
  onClose,
}: PageProps & { open: boolean; onClose(): void }) {
  const current = isPage(route.page) && (PAGES[route.page].parent ?? route.page);
  const status = view.cluster?.status;
  const element = useRef<HTMLElement>(null);
  useLayoutEffect(() => {
    if (!open) {
      return;
    }
    const toggle = element.current?.previousElementSibling as HTMLElement;
    const stop = new AbortController();
    const onKey = ({ key }: KeyboardEvent): void => {
      if (key === "Escape") {
        toggle.focus();
        onClose();
      }
    };
    // The menu covers the page, so it closes when the focus moves on.
    const onFocus = ({ target }: FocusEvent): void => {
      if (target !== toggle && !element.current?.contains(target as Node)) {
        onClose();
      }
    };
    addEventListener("keydown", onKey, { signal: stop.signal });
    addEventListener("focusin", onFocus, { signal: stop.signal });
    return () => stop.abort();
  }, [open]);
  return (
    <nav ref={element} class="sidebar" data-open={open} aria-label="Pages">
      <a class="logo" href={startOf(session) ?? address("")}>
        <span class="logo-mark" />
        kvstore
      </a>
      {Object.entries(NAVIGATION).map(([group, links]) => {
        const allowed = links.filter(([page]) => mayOpen(page, session));
        return (
          allowed.length > 0 && (
            <ul key={group} aria-label={group}>
              {allowed.map(([page, name, icon]) => (
                <li key={page}>
                  <a
                    href={linkTo(page, session)}
                    aria-current={page === current ? "page" : undefined}
                    onClick={onClose}
                  >
                    <Icon icon={icon} />
                    {name}
                  </a>
                </li>
              ))}
            </ul>
          )
        );
      })}
      <div class="sidebar-footer">
        {status && <p>Served by {status.node}</p>}
        {status && `Version ${status.version} · `}
        <a href="licences.txt">Licences</a>
      </div>
    </nav>
  );
}
