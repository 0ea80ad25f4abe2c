/// <reference lib="esnext.disposable" preserve="true" />
// The entry point `@kvstore/client/testing`, for Node only: a temporary server for an application's tests.

import { Client, type ClientOptions } from "./node.js";
import { checkOptions } from "./options.js";
import { IGNORE_ENVIRONMENT } from "./security.js";
import { ServerProcess } from "./server-process.js";

export interface TestServerOptions {
  /** The path of the kvstore binary. Defaults to `KVSTORE`, or else `kvstore` on `PATH`. */
  binary?: string | undefined;
  /** Server settings, such as `{ "kvstore.limits.watchers": 1 }`. */
  settings?: Readonly<Record<string, string | number | boolean>> | undefined;
}

/** One node with free ports and temporary data. */
export interface TestServer extends AsyncDisposable {
  /** The URL of the gRPC port. */
  readonly grpc: string;
  /** The URL of the HTTP port, which serves REST, gRPC-Web and the console. */
  readonly http: string;
  /** The path of the node's log, which exists until the server stops. */
  readonly log: string;
  /** A client of this server, which `stop` closes. */
  readonly client: Client;
  /** Returns another client, which the caller must close. Like `client`, it ignores the environment. */
  connect(options?: Omit<ClientOptions, "endpoints">): Client;
  /** Stops the node and deletes its data. Throws if the node has crashed. It may be called more than once. */
  stop(): Promise<void>;
}

/**
 * Starts a server, and resolves when it is ready. The server does not keep this process running, and stops at the latest
 * when this process exits or is killed.
 */
export async function startTestServer(options: TestServerOptions = {}): Promise<TestServer> {
  checkOptions("startTestServer", options, { binary: "other", settings: "object" });
  const binary = options.binary || process.env["KVSTORE"] || "kvstore";
  const settings = Object.entries(options.settings ?? {}).flatMap(([name, value]) => ["--set", `${name}=${value}`]);

  const child = new ServerProcess(binary, settings);
  const { grpc, http, log } = await child.ready();

  const connect: TestServer["connect"] = (given = {}) => {
    const isolated = { ...given, endpoints: given.transport === "grpc-web" ? http : grpc, [IGNORE_ENVIRONMENT]: true };
    return new Client(isolated);
  };
  const client = connect();

  let stopped: Promise<void> | undefined;
  const stop = (): Promise<void> => {
    client.close();
    stopped ??= child.stop();
    return stopped;
  };

  return { grpc, http, log, client, connect, stop, [Symbol.asyncDispose]: stop };
}
