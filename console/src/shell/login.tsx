// The login form, as a page and as a dialog.

import { useState } from "preact/hooks";

import { isUnencrypted, pastedToken, token } from "../credential.js";
import { useAction } from "../load.js";
import { Button, Card, Dialog, Failure, Field, Notice, useFocus, useTitle } from "../ui/index.js";
import { type Auth, logOut } from "./auth.js";

const EXPIRED = "Your access has expired or was revoked.";

function useLoginForm(auth: Auth, onDone?: () => void) {
  const input = useFocus<HTMLInputElement>();
  const [malformed, setMalformed] = useState(false);
  const { run, busy, failure } = useAction(async () => {
    const candidate = pastedToken(input.current?.value ?? "");
    // Other characters cannot be sent in a header.
    const wellFormed = /^[!-~]{1,8192}$/.test(candidate);
    setMalformed(!wellFormed);
    input.current?.select();
    if (wellFormed) {
      await auth.logIn(candidate);
      onDone?.();
    }
  });
  const invalid = malformed || failure?.kind === "unauthenticated";
  const fields = isUnencrypted(location) ? (
    <Notice tone="warn">
      This connection is not encrypted, so others on the network could read your token. Open the
      console over HTTPS to log in.
    </Notice>
  ) : (
    <>
      <Field label="Access token" error={invalid && "This token is unknown, expired or revoked."}>
        <input ref={input} type="password" autocomplete="current-password" required />
      </Field>
      {!invalid && <Failure error={failure} />}
      <Button type="submit" variant="primary" busy={busy}>
        Log in
      </Button>
      <p class="login-help">
        An administrator can create a token for you on the Access page, or with{" "}
        <code>kvstore token create USER</code>
      </p>
    </>
  );
  return { fields, submit: run };
}

export function LoginPage({ auth }: { auth: Auth }) {
  useTitle("Log in");
  const { fields, submit } = useLoginForm(auth);
  return (
    <main class="login">
      <span class="logo-mark" />
      <h1>Log in to kvstore</h1>
      <Card>
        <form
          class="stack"
          onSubmit={(event) => {
            event.preventDefault();
            void submit();
          }}
        >
          {token.value && (
            <Notice
              actions={
                <Button small onClick={logOut}>
                  Log out
                </Button>
              }
            >
              {EXPIRED}
            </Notice>
          )}
          {fields}
        </form>
      </Card>
    </main>
  );
}

/** Logs in above the current page. Without `onClose`, the user must log in or out. */
export function LoginDialog({ auth, onClose }: { auth: Auth; onClose?: () => void }) {
  const { fields, submit } = useLoginForm(auth, onClose);
  return (
    <Dialog
      title={onClose ? "Log in" : "Log in again"}
      onClose={onClose}
      onSubmit={submit}
      actions={!onClose && <Button onClick={logOut}>Log out</Button>}
    >
      {!onClose && <p>{EXPIRED} Log in as the same user to keep any unsaved edits.</p>}
      {fields}
    </Dialog>
  );
}
