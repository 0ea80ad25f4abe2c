// The layout around every page: the sidebar, the top bar and the outage banner.

import { Menu, X } from "lucide";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";

import { useCluster } from "../cluster.js";
import { UndoBar } from "../key-history/undo.js";
import { parse, useHash } from "../route.js";
import type { Session } from "../session.js";
import { Button } from "../ui/index.js";
import { Toasts } from "../ui/toast.js";
import { Account, ThemeSwitch } from "./account.js";
import type { Auth } from "./auth.js";
import { Content } from "./content.js";
import { Find } from "./find.js";
import { Health, isOutage, Outage } from "./health.js";
import { Sidebar } from "./sidebar.js";

export function Frame({ auth, session }: { auth: Auth; session: Session }) {
  const hash = useHash();
  const route = useMemo(() => parse(hash), [hash]);
  const view = useCluster(session.observe);
  const [menuOpen, setMenuOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  const previous = useRef(route);
  useEffect(() => {
    if (previous.current.page !== route.page) {
      scrollTo(0, 0);
    }
    // Move the focus to the new page's heading, unless the user is working in a control.
    if (previous.current !== route && !document.activeElement?.closest("main *, search")) {
      (main.current?.querySelector("h1") ?? main.current)?.focus({ preventScroll: true });
    }
    previous.current = route;
  }, [route]);
  const failure = [view.failure, auth.failure].find(isOutage);
  return (
    <div class="frame">
      <header class="topbar">
        <Button class="skip-link" onClick={() => main.current?.focus()}>
          Skip to content
        </Button>
        <Button
          class="menu-toggle"
          variant="ghost"
          icon={menuOpen ? X : Menu}
          label="Menu"
          aria-expanded={menuOpen}
          onClick={() => setMenuOpen(!menuOpen)}
        />
        <Sidebar
          route={route}
          view={view}
          session={session}
          open={menuOpen}
          onClose={() => setMenuOpen(false)}
        />
        <div class="grow">{session.read.length > 0 && <Find session={session} />}</div>
        {view.verdict && <Health polled={view.verdict} failure={failure} />}
        <ThemeSwitch />
        <Account auth={auth} session={session} />
      </header>
      <main ref={main} class="stack" tabIndex={-1}>
        {failure && (
          <Outage
            failure={failure}
            node={view.cluster?.status.node}
            since={view.cluster ? view.heard : auth.heard}
          />
        )}
        <UndoBar route={route} />
        <Content key={route.page} route={route} view={view} session={session} />
      </main>
      <Toasts />
    </div>
  );
}
