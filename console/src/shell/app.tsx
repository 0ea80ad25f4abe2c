// Shows the login page until the user is known, and then the console.

import { etcdMode } from "../notation.js";
import "./shell.css";

import { loginRequired, token } from "../credential.js";
import { useStore } from "../store.js";
import { Button, Loading } from "../ui/index.js";
import { logOut, useAuth } from "./auth.js";
import { Frame } from "./frame.js";
import { Outage } from "./health.js";
import { LoginDialog, LoginPage } from "./login.js";

export function App() {
  const auth = useAuth();
  const rejected = useStore(loginRequired);
  if (auth.session) {
    return (
      <>
        <Frame
          key={`${Boolean(etcdMode)} ${auth.session.user}`}
          auth={auth}
          session={auth.session}
        />
        {rejected && <LoginDialog auth={auth} />}
      </>
    );
  }
  if (rejected) {
    return <LoginPage auth={auth} />;
  }
  return (
    <main class="login">
      <h1 class="sr-only">kvstore</h1>
      {auth.failure ? <Outage failure={auth.failure} /> : <Loading label="Connecting" />}
      {auth.failure && token.value && <Button onClick={logOut}>Log out</Button>}
    </main>
  );
}
