// The browser entry point: gRPC-Web over fetch.

import { createGrpcWebTransport } from "@connectrpc/connect-web";

import type { Channel } from "./calls.js";
import { BaseClient, type ClientOptions } from "./client.js";
import { invalid } from "./errors.js";
import { login, tokenOf } from "./login.js";
import { checkClientOptions } from "./options.js";
import { overTransport } from "./pipeline.js";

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
      const transport = createGrpcWebTransport({ baseUrl: endpoint, interceptors: login(endpoint, token) });
      return {
        transport,
        pipelines: overTransport(transport, (flush) => queueMicrotask(flush)),
        fewConnections: endpoint.startsWith("http:"), // Browsers use HTTP/2 only with TLS.
      };
    };
    super(options, globalThis.location?.origin ?? "", connect, undefined, undefined, token);
  }
}
