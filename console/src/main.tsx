// The page layout: navigation, search, and the banner for an unresponsive node.

import { type ComponentType, render } from "preact";
import { useEffect, useRef } from "preact/hooks";

import { advice } from "./api.js";
import { useCluster, type View } from "./cluster.js";
import { Find } from "./find.js";
import { Backups } from "./pages/backups.js";
import { Document } from "./pages/document.js";
import { Keys } from "./pages/keys.js";
import { New } from "./pages/new.js";
import { NodePage } from "./pages/node.js";
import { Overview } from "./pages/overview.js";
import { Shards } from "./pages/shards.js";
import { Slow } from "./pages/slow.js";
import type { PageProps } from "./parts.js";
import { address, type Page, parse, useHash } from "./route.js";
import { clock } from "./text.js";

const PAGES: Record<Page, ComponentType<PageProps>> = {
  "": Overview,
  keys: Keys,
  document: Document,
  new: New,
  shards: Shards,
  node: NodePage,
  slow: Slow,
  backups: Backups,
};

const LINKS: readonly (readonly [Page, string, readonly Page[]])[] = [
  ["", "Overview", [""]],
  ["keys", "Documents", ["keys", "document", "new"]],
  ["shards", "Shards", ["shards"]],
  ["node", "Nodes", ["node"]],
  ["slow", "Slow calls", ["slow"]],
  ["backups", "Backups", ["backups"]],
];

function Console() {
  const hash = useHash();
  const view = useCluster();
  const route = parse(hash);
  const page = Object.hasOwn(PAGES, route.page) ? (route.page as Page) : "";
  const Content = PAGES[page];
  const main = useRef<HTMLElement>(null);
  const before = useRef(hash);
  useEffect(() => {
    // Move focus to the new page's heading, for screen readers and keyboard navigation.
    if (before.current !== hash && !main.current?.contains(document.activeElement)) {
      main.current?.querySelector("h1")?.focus({ preventScroll: true });
      scrollTo(0, 0);
    }
    before.current = hash;
  }, [hash]);
  return (
    <>
      <header>
        <a class="logo" href={address("")}>
          kvstore
        </a>
        <nav aria-label="Pages">
          {LINKS.map(([to, name, pages]) => (
            <a key={to} href={address(to)} aria-current={pages.includes(page) ? "page" : undefined}>
              {name}
            </a>
          ))}
        </nav>
        <Find />
      </header>
      <Silence view={view} />
      <main ref={main}>
        <Content key={hash} route={route} view={view} />
      </main>
      <footer>
        {view.cluster &&
          `Served by ${view.cluster.status.node}, version ${view.cluster.status.version}. `}
        <a href="licences.txt">Licences</a>
      </footer>
    </>
  );
}

/** Warns that the data may be stale because the node is not responding. */
function Silence({ view: { cluster, failure, heard } }: { view: View }) {
  return (
    <div role="alert">
      {failure && (
        <p class="silence">
          <strong>
            {cluster
              ? `${cluster.status.node} has not responded since ${clock(heard)}.`
              : "The node is not responding."}
          </strong>{" "}
          {failure.reason === ""
            ? "Start it, or open the console of another node. This page reconnects automatically."
            : `${failure.message} ${advice(failure)}`}
        </p>
      )}
    </div>
  );
}

render(<Console />, document.body);
