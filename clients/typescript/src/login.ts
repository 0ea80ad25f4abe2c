// Sends the access token, and keeps it off unencrypted connections. Used in Node and browsers.

import type { Interceptor } from "@connectrpc/connect";

import { invalid } from "./errors.js";

/** Returns the current token, or `undefined` if there is none. */
export type Token = () => string | undefined;

/** True if traffic to a URL is safe from eavesdropping: it uses TLS or loopback. */
export function isPrivate(url: string): boolean {
  const { protocol, hostname } = new URL(url);
  return protocol === "https:" || hostname === "localhost" || hostname === "[::1]" || /^127(\.\d+){3}$/.test(hostname);
}

/** True if the client has neither a token nor a security directory, or if the URL is private. */
export function mayGo(token: Token | undefined, url: string): boolean {
  return token === undefined || isPrivate(url);
}

/** Rejects endpoints to which requests would cross the network in plaintext. */
export function checkPrivate(urls: readonly string[]): void {
  const open = urls.find((url) => !isPrivate(url));
  if (open !== undefined) {
    const why = `the client has a security directory or a token, but its requests would be sent unencrypted to ${open}`;
    throw invalid("INVALID_ENDPOINT", `${why}; use ${open.replace("http:", "https:")}`);
  }
}

/** Adds the token to every call to `url`, if the connection is private. */
export function login(url: string, token: Token | undefined): Interceptor[] {
  if (token === undefined || !isPrivate(url)) {
    return [];
  }
  return [
    (next) => (request) => {
      const current = token();
      if (current !== undefined) {
        request.header.set("authorization", `Bearer ${current}`);
      }
      return next(request);
    },
  ];
}

/** Validates a token passed by the caller. The error message does not include the token. */
export function tokenOf(given: string | undefined): Token | undefined {
  if (given === undefined) {
    return undefined;
  }
  if (typeof given !== "string" || !/^[!-~]+$/.test(given)) {
    throw invalid("INVALID_OPTION", "token must be one word of printable ASCII");
  }
  return () => given;
}
