// The access token that the console sends with every call.

import type { Interceptor } from "@connectrpc/connect";

import { persisted, Store } from "./store.js";

/** Empty if the user has not logged in. The browser or a proxy may still add a credential. */
export const token = persisted("sessionStorage", "token");

/** True while the node rejects the credential. Polling pauses, because denials are audited. */
export const loginRequired = new Store(false);

export const sendToken: Interceptor = (next) => (request) => {
  if (token.value !== "" && !request.header.has("authorization")) {
    request.header.set("authorization", `Bearer ${token.value}`);
  }
  return next(request);
};

/** Extracts the token from pasted text, which may be wrapped or be a complete header line. */
export function pastedToken(text: string): string {
  return text.replace(/^\s*(authorization:\s*)?bearer\s/i, "").replace(/\s/g, "");
}

/** True if requests to this URL cross the network unencrypted. */
export function isUnencrypted({ protocol, hostname }: Pick<URL, "protocol" | "hostname">): boolean {
  return protocol === "http:" && !/^((.+\.)?localhost|127(\.\d+){3}|\[::1\])$/.test(hostname);
}
