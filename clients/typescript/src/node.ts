/// <reference lib="esnext.disposable" preserve="true" />
// The entry point of Node.

import { grpc, grpcWeb } from "./channels.js";
import type { ClientOptions } from "./client-options.js";
import { BaseClient } from "./client.js";
import { invalid } from "./errors.js";
import { tokenOf } from "./login.js";
import { checkClientOptions } from "./options.js";
import { Router } from "./routing.js";
import { IGNORE_ENVIRONMENT, Security } from "./security.js";

export * from "./index.js";

/** The default endpoints, without and with a security directory. */
const ENDPOINT = "http://127.0.0.1:9090";
const SECURED_ENDPOINT = "https://127.0.0.1:9090";

/** A client of kvstore. */
export class Client extends BaseClient {
  constructor(options: ClientOptions = {}) {
    checkClientOptions(options);
    const security = securityOf(options);
    const endpoints = process.env["KVSTORE_ENDPOINTS"] || (security === undefined ? ENDPOINT : SECURED_ENDPOINT);
    const token = tokenOf(options.token) ?? (security && (() => security.token()));
    const access = { token, security };
    if (options.transport === "grpc-web") {
      super(options, endpoints, (url) => grpcWeb(url, access), undefined, undefined, token); // The ring names gRPC ports.
    } else {
      super(options, endpoints, (url) => grpc(url, access), (calls) => new Router(calls), undefined, token);
    }
  }

  /** For `using client = new Client()`. */
  [Symbol.dispose](): void {
    this.close();
  }
}

/** Loads the security directory from the options, or else from the environment. A custom `connect` uses none. */
function securityOf(options: ClientOptions): Security | undefined {
  const { security, token, connect } = options;
  if (connect !== undefined) {
    if (security || token !== undefined) {
      throw invalid("INVALID_OPTION", "connect opens its own connections; omit security and token");
    }
    return undefined;
  }
  const directory = security || (IGNORE_ENVIRONMENT in options ? undefined : process.env["KVSTORE_SECURITY_DIR"]);
  return directory ? new Security(directory) : undefined;
}
