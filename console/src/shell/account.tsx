// The top bar's panels for the current user and the theme.

import { CircleUser, LogIn, LogOut, Moon, ShieldOff, Sun } from "lucide";
import { useState } from "preact/hooks";

import { token } from "../credential.js";
import type { Session } from "../session.js";
import { useStore } from "../store.js";
import { timestamp, visibleKey } from "../text.js";
import { themeChoice, useTheme } from "../theme.js";
import { Button, Popover, Tabs } from "../ui/index.js";
import { type Auth, logOut, UNCONFIRMED } from "./auth.js";
import { LoginDialog } from "./login.js";

const THEMES = [
  { id: "", label: "System" },
  { id: "light", label: "Light" },
  { id: "dark", label: "Dark" },
];

export function ThemeSwitch() {
  const choice = useStore(themeChoice);
  return (
    <Popover variant="ghost" icon={useTheme() === "dark" ? Moon : Sun} label="Theme">
      <Tabs label="Colours" tabs={THEMES} current={choice} onSelect={(id) => themeChoice.set(id)} />
    </Popover>
  );
}

export function Account({ auth, session }: { auth: Auth; session: Session }) {
  const [loggingIn, setLoggingIn] = useState(false);
  const name = session.user || "No login";
  const trigger = {
    variant: "ghost",
    label: `Account: ${name}`,
    text: <span class="topbar-text truncate">{name}</span>,
  } as const;
  if (session.user === "") {
    return (
      <Popover icon={ShieldOff} {...trigger}>
        <strong>Authentication is off</strong>
        <p class="muted">
          Anyone who can reach this node has all permissions. To require a login, set{" "}
          <code>kvstore.security.dir</code>.
        </p>
      </Popover>
    );
  }
  return (
    <>
      <Popover icon={CircleUser} {...trigger}>
        <div class="stack account">
          <strong>{name}</strong>
          {session === UNCONFIRMED ? (
            <p>The node needs a quorum to confirm your permissions.</p>
          ) : (
            <Permissions session={session} />
          )}
          {token.value ? (
            <Button icon={LogOut} onClick={logOut}>
              Log out
            </Button>
          ) : (
            session.user !== "anonymous" && (
              <p class="muted">
                Your browser or a proxy supplies this credential, so you cannot log out here.
              </p>
            )
          )}
        </div>
      </Popover>
      {session.user === "anonymous" && (
        <Button icon={LogIn} label="Log in" onClick={() => setLoggingIn(true)}>
          <span class="topbar-text">Log in</span>
        </Button>
      )}
      {loggingIn && <LoginDialog auth={auth} onClose={() => setLoggingIn(false)} />}
    </>
  );
}

function Permissions({ session }: { session: Session }) {
  const keys = (prefixes: readonly string[]) =>
    prefixes.length === 0
      ? "No keys"
      : prefixes.map((prefix) => (
          <p key={prefix}>{prefix ? <code>{visibleKey(prefix)}</code> : "All keys"}</p>
        ));
  return (
    <dl class="pairs">
      <dt>Read</dt>
      <dd>{keys(session.read)}</dd>
      <dt>Write</dt>
      <dd>{keys(session.write)}</dd>
      <dt>Cluster</dt>
      <dd>{session.admin ? "Administer" : session.observe ? "Observe" : "No access"}</dd>
      {session.expires > 0 && (
        <>
          <dt>Expires</dt>
          <dd>{timestamp(session.expires)}</dd>
        </>
      )}
    </dl>
  );
}
