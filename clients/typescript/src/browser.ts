// The browser entry point: gRPC-Web over fetch.

import { ConnectError, type Interceptor } from "@connectrpc/connect";
import { createGrpcWebTransport } from "@connectrpc/connect-web";

import type { Channel } from "./calls.js";
import { pipelineCarrier } from "./carrier.js";
import type { ClientOptions } from "./client-options.js";
import { BaseClient } from "./client.js";
import { invalid } from "./errors.js";
import { login, tokenOf } from "./login.js";
import { checkClientOptions } from "./options.js";
import { withOwnSignals } from "./signals.js";

export * from "./index.js";

/**
 * A kvstore client. The server must allow the page's origin (`kvstore.cors.origins`) unless it serves the page itself.
 */
export class Client extends BaseClient {
  constructor(options: ClientOptions = {}) {
    checkClientOptions(options);
    if (options.transport === "grpc") {
      throw invalid("INVALID_OPTION", "browsers do not support grpc; omit transport, or set it to grpc-web");
    }
    if (options.security) {
      throw invalid("INVALID_OPTION", "browsers cannot read files; use token instead of security");
    }
    if (options.connect !== undefined && options.token !== undefined) {
      throw invalid("INVALID_OPTION", "connect opens its own connections, which do not send the token; omit token");
    }
    const token = tokenOf(options.token);
    const connect = (endpoint: string): Channel => {
      const interceptors = [...corsHint(endpoint), ...login(endpoint, token)];
      const transport = createGrpcWebTransport({ baseUrl: endpoint, interceptors });
      return {
        transport: withOwnSignals(transport),
        carrier: pipelineCarrier(transport),
        fewConnections: endpoint.startsWith("http:"), // Browsers use HTTP/2 only with TLS.
      };
    };
    super(options, globalThis.location?.origin ?? "", connect, undefined, undefined, token);
  }
}

/** Names the likely cause of a failed fetch from another origin, because browsers hide a CORS rejection from the page. */
function corsHint(endpoint: string): Interceptor[] {
  const origin = globalThis.location?.origin;
  if (origin === undefined || new URL(endpoint).origin === origin) {
    return [];
  }

  const hint = `if the node is running, add ${origin} to its setting kvstore.cors.origins`;
  const explain = (thrown: unknown): never => {
    throw thrown instanceof TypeError ? new ConnectError(`${thrown.message}; ${hint}`, undefined, undefined, undefined, thrown) : thrown;
  };
  return [(next) => (request) => next(request).catch(explain)];
}
