// The console's pages, the permissions that they need, and their place in the navigation.

import {
  Archive,
  ChartBarDecreasing,
  ChartLine,
  Flame,
  FolderTree,
  Gauge,
  Grid2x2,
  History,
  LayoutDashboard,
  ListOrdered,
  LockKeyhole,
  Network,
  ScrollText,
  Server,
  Timer,
  Users,
} from "lucide";
import type { ComponentType } from "preact";

import { BackupsPage } from "../backups/page.js";
import { BrowsePage } from "../browse/page.js";
import { EventsPage } from "../events/page.js";
import { MetricsPage } from "../metrics/page.js";
import { SlowCallsPage } from "../metrics/slow.js";
import { OverviewPage } from "../overview/page.js";
import { address, type Page } from "../route.js";
import type { Session } from "../session.js";
import { ClusterPage } from "../topology/map.js";
import { NodePage } from "../topology/node.js";
import { ShardsPage } from "../topology/shards.js";
import type { IconNode, PageProps } from "../ui/index.js";
import { lazyPage } from "./lazy.js";

type Permission = "read" | "write" | "observe" | "admin";

interface PageEntry {
  readonly component: ComponentType<PageProps>;
  readonly needs: Permission;
  /** The navigation link to highlight, if the page has none of its own. */
  readonly parent?: Page;
}

export const PAGES: Record<Page, PageEntry> = {
  "": { component: OverviewPage, needs: "observe" },
  metrics: { component: MetricsPage, needs: "observe" },
  activity: { component: lazyPage("ActivityPage", "Activity"), needs: "observe" },
  slow: { component: SlowCallsPage, needs: "admin" },
  events: { component: EventsPage, needs: "observe" },
  keys: { component: BrowsePage, needs: "read" },
  document: { component: lazyPage("DocumentPage", "Document"), needs: "read", parent: "keys" },
  new: { component: lazyPage("NewDocumentPage", "New document"), needs: "write", parent: "keys" },
  history: { component: lazyPage("HistoryPage", "History"), needs: "read" },
  indexes: { component: lazyPage("IndexesPage", "Indexes"), needs: "read" },
  usage: { component: lazyPage("UsagePage", "Usage"), needs: "read" },
  quotas: { component: lazyPage("QuotasPage", "Quotas"), needs: "read" },
  leases: { component: lazyPage("LeasesPage", "Leases and locks"), needs: "write" },
  cluster: { component: ClusterPage, needs: "observe" },
  node: { component: NodePage, needs: "observe" },
  shards: { component: ShardsPage, needs: "observe" },
  access: { component: lazyPage("AccessPage", "Access"), needs: "admin" },
  backups: { component: BackupsPage, needs: "observe" },
};

export const NAVIGATION: Record<string, readonly (readonly [Page, string, IconNode])[]> = {
  Overview: [
    ["", "Overview", LayoutDashboard],
    ["metrics", "Metrics", ChartLine],
    ["activity", "Activity", Flame],
    ["slow", "Slow calls", Timer],
    ["events", "Events", ScrollText],
  ],
  Data: [
    ["keys", "Documents", FolderTree],
    ["history", "History", History],
    ["indexes", "Indexes", ListOrdered],
    ["usage", "Usage", ChartBarDecreasing],
    ["quotas", "Quotas", Gauge],
    ["leases", "Leases and locks", LockKeyhole],
  ],
  Cluster: [
    ["cluster", "Cluster map", Network],
    ["node", "Nodes", Server],
    ["shards", "Shards", Grid2x2],
  ],
  Administration: [
    ["access", "Access", Users],
    ["backups", "Backups", Archive],
  ],
};

export function isPage(name: string): name is Page {
  return Object.hasOwn(PAGES, name);
}

export function mayOpen(page: Page, session: Session): boolean {
  const granted = session[PAGES[page].needs];
  return typeof granted === "boolean" ? granted : granted.length > 0;
}

/** Returns a page's URL. For a user with a single prefix, the data pages open at that prefix. */
export function linkTo(page: Page, { read, write }: Session): string {
  if ((page === "keys" || page === "usage") && read.length === 1) {
    return address(page, { prefix: read[0] ?? "" });
  }
  return address(page, page === "new" ? { key: write[0] ?? "" } : {});
}

/** Returns the URL where the user starts, or `undefined` for a user without permissions. */
export function startOf(session: Session): string | undefined {
  const page = (["", "keys", "new"] as const).find((page) => mayOpen(page, session));
  return page === undefined ? undefined : linkTo(page, session);
}
