// Identifies the current user, and logs in and out.

import type { CallOptions } from "@connectrpc/connect";
import { render } from "preact";
import { useRef } from "preact/hooks";
import { admin, errorOf, etcdAdmin, type KvError } from "../api.js";
import { loginRequired, token } from "../credential.js";
import { usePolled } from "../load.js";
import { etcdMode, setEtcdMode } from "../notation.js";
import { mayLeave } from "../route.js";
import { type Session, sessionOf } from "../session.js";
import { clearSession } from "../store.js";

/** The poll picks up role changes, and is the only health check for users without `observe`. */
const POLL_MS = 2_000;
const TIMEOUT_MS = 5_000;

export interface Auth {
  /** The last known session. It outlives its credential, so that the page keeps unsaved edits. */
  readonly session: Session | undefined;
  readonly failure: KvError | undefined;
  /** The time of the node's last response. */
  readonly heard: number;
  /** Throws if the node rejects the token. */
  logIn(candidate: string): Promise<void>;
}

/** The session that is assumed while a node without a quorum cannot identify users. */
export const UNCONFIRMED = sessionOf({
  user: "unconfirmed",
  credential: "",
  read: [],
  write: [],
  observe: true,
  admin: false,
  endsMs: 0n,
});

/** The token that was denied the status. It is not tried again, because denials are audited. */
let deniedStatus: string | undefined;

/** The mode stays unknown until the next poll if the node is still joining. */
async function learnMode(options: CallOptions): Promise<void> {
  try {
    setEtcdMode(etcdMode ?? (await etcdAdmin.getKeyspace({}, options)).etcdMode);
  } catch (thrown) {
    if (errorOf(thrown).reason !== "NOT_SERVING") {
      throw thrown;
    }
  }
}

/** Returns the session for a token. With `fallBack`, the result may be `UNCONFIRMED`. */
async function identify(secret: string, fallBack: boolean): Promise<Session> {
  const options = {
    timeoutMs: TIMEOUT_MS,
    headers: secret ? { authorization: `Bearer ${secret}` } : {},
  };
  try {
    const identity = await admin.whoAmI({}, options);
    await learnMode(options);
    return sessionOf(identity);
  } catch (thrown) {
    if (!fallBack || secret === deniedStatus || errorOf(thrown).reason !== "NOT_SERVING") {
      throw thrown;
    }
    // Such a node still reports its status to observers, who need it to diagnose the outage.
    await admin.status({}, options).catch((second) => {
      const { kind } = errorOf(second);
      if (kind === "permission-denied") {
        deniedStatus = secret;
      }
      throw kind === "unauthenticated" ? second : thrown;
    });
    return UNCONFIRMED;
  }
}

/** Reloads the console, which drops everything that it holds in memory. */
function restart(): void {
  render(null, document.body);
  location.reload();
}

export function logOut(): void {
  if (mayLeave()) {
    clearSession();
    history.replaceState(history.state, "", "#/");
    restart();
  }
}

export function useAuth(): Auth {
  const known = useRef<Session | undefined>(undefined);
  const adopt = (session: Session): void => {
    if (JSON.stringify(session) !== JSON.stringify(known.current)) {
      known.current = session;
    }
    loginRequired.set(false);
  };
  const { value, failure, again } = usePolled(async () => {
    const secret = token.value;
    try {
      const session = await identify(secret, !known.current);
      // A login may have replaced the token while the call was in flight.
      if (secret === token.value) {
        adopt(session);
      }
      return Date.now();
    } catch (thrown) {
      const { kind } = errorOf(thrown);
      if (kind === "unauthenticated" && secret === token.value) {
        loginRequired.set(true);
      }
      throw thrown;
    }
  }, POLL_MS);
  const logIn = async (candidate: string): Promise<void> => {
    const session = await identify(candidate, !known.current || known.current === UNCONFIRMED);
    const switched = token.value !== "" && known.current && known.current.user !== session.user;
    if (!switched) {
      token.set(candidate);
      adopt(session);
      again();
    } else if (mayLeave()) {
      clearSession();
      token.set(candidate);
      restart();
    }
  };
  return { session: known.current, failure, heard: value ?? Date.now(), logIn };
}
