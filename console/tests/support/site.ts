// A reverse proxy in front of a node. If CONSOLE_DIST names a folder, the proxy serves the console
// from there, so that a change can be tried without rebuilding the server.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { pipeline } from "node:stream";
import { gzipSync } from "node:zlib";

const DIST = process.env.CONSOLE_DIST;
const TYPES: Record<string, string> = {
  "/": "text/html",
  "/app.js": "text/javascript",
  "/pages.js": "text/javascript",
  "/editor.js": "text/javascript",
  "/style.css": "text/css",
  "/icon.svg": "image/svg+xml",
  "/licences.txt": "text/plain",
};
/** The page must work under this policy, which the node sends. */
const POLICY = "default-src 'self'; frame-ancestors 'none'";

export interface Site {
  readonly url: string;
  /** True breaks all new API calls, as if the node were killed. */
  silent: boolean;
  close(): void;
}

interface SiteOptions {
  readonly port?: number;
  /** The path below which the node appears, such as `/kv`. */
  readonly base?: string;
  /** Headers that the proxy adds to each request. */
  readonly headers?: Record<string, string>;
}

/** Starts a proxy for `node`, the URL of a node's HTTP port. */
export async function serve(node: string, options: SiteOptions = {}): Promise<Site> {
  const { hostname, port } = new URL(node);
  const { base = "" } = options;
  const server = createServer(async (incoming, outgoing) => {
    const { method, url = "" } = incoming;
    const path = url.slice(base.length);
    const type = TYPES[path];
    if (!url.startsWith(`${base}/`)) {
      outgoing.writeHead(404).end();
    } else if (DIST && type) {
      outgoing.writeHead(200, {
        "content-type": `${type}; charset=utf-8`,
        "content-encoding": "gzip",
        "content-security-policy": POLICY,
      });
      outgoing.end(gzipSync(await readFile(join(DIST, path.slice(1) || "index.html"))));
    } else if (site.silent && !type) {
      incoming.destroy();
    } else {
      const headers = { ...incoming.headers, ...options.headers };
      const onward = request({ hostname, port, method, path, headers }, (response) => {
        outgoing.writeHead(response.statusCode ?? 502, response.headers).flushHeaders();
        pipeline(response, outgoing, () => undefined);
      });
      // To the page, an unreachable node looks like a broken connection.
      onward.on("error", () => outgoing.destroy());
      outgoing.on("close", () => onward.destroy());
      incoming.pipe(onward);
    }
  });
  // Closing an idle connection would race with the browser's next request.
  server.keepAliveTimeout = 0;
  await once(server.listen(options.port ?? 0, "127.0.0.1"), "listening");
  const site: Site = {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}${base}/`,
    silent: false,
    close: () => server.close().closeAllConnections(),
  };
  return site;
}
