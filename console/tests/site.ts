// Serves dist/ and the API from one origin, as a node does. All requests except those for the
// console's files are proxied to a node.

import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer, request, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

const DIST = fileURLToPath(new URL("../dist", import.meta.url));
const FILES: Record<string, readonly [string, string]> = {
  "/": ["index.html", "text/html; charset=utf-8"],
  "/app.js": ["app.js", "text/javascript; charset=utf-8"],
  "/style.css": ["style.css", "text/css; charset=utf-8"],
  "/icon.svg": ["icon.svg", "image/svg+xml"],
  "/licences.txt": ["licences.txt", "text/plain; charset=utf-8"],
};
/** The page must work under this policy, which the node sends. */
const POLICY = "default-src 'self'; frame-ancestors 'none'";

export interface Site {
  readonly url: string;
  readonly server: Server;
  /** True breaks all connections to the node, as if it were killed. */
  silent: boolean;
}

/** Serves the console in front of `node`, the address of a node's HTTP port. */
export async function serve(node: string, port = 0): Promise<Site> {
  const { hostname, port: nodePort } = new URL(node);
  const site = { url: "", silent: false };
  const server = createServer(async (incoming, answer) => {
    const file = FILES[new URL(incoming.url ?? "/", "http://localhost").pathname];
    if (file !== undefined) {
      const [name, type] = file;
      answer.writeHead(200, { "content-type": type, "content-security-policy": POLICY });
      answer.end(await readFile(join(DIST, name)));
      return;
    }
    if (site.silent) {
      incoming.destroy();
      return;
    }
    const { method, url, headers } = incoming;
    const onward = request({ hostname, port: nodePort, method, path: url, headers }, (response) => {
      answer.writeHead(response.statusCode ?? 502, response.headers);
      response.pipe(answer);
    });
    // To the page, an unreachable node looks like a broken connection.
    onward.on("error", () => answer.destroy());
    answer.on("close", () => onward.destroy());
    incoming.pipe(onward);
  });
  server.listen(port, "127.0.0.1");
  await once(server, "listening");
  site.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/`;
  return Object.assign(site, { server });
}
